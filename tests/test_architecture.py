"""Tests of the repository's structure: import rules, top-level files, the version and the lock file."""

from __future__ import annotations

import ast
import functools
import re
import subprocess
import sys
import tomllib
from graphlib import TopologicalSorter
from importlib.util import find_spec, resolve_name
from pathlib import Path

import pytest

import gary

REPOSITORY = Path(__file__).parents[1]
PACKAGES = ("gossip", "crdt", "gary", "simulations")

MAY_IMPORT = {
    "gossip": {"gossip"},
    "crdt": {"crdt"},
    "gary": {"gary", "gossip", "crdt"},
    "simulations": {"simulations", "gary", "gossip", "crdt"},
}
ONLY_IN = {
    "pynng": ("gossip/nng.py", "gossip/connections/nng_dates.py", "gossip/connections/nng_endpoints.py"),
    "automerge": ("crdt/",),
    "aiodocker": ("gary/runtime/docker/connection.py",),
    "typer": ("gary/cli/",),
    "rich": ("gary/cli/", "simulations/"),
    "yaml": ("gary/compose/",),
    "prometheus_client": ("gary/api/exposition.py",),
    "sqlite3": ("gary/storage/sqlite.py",),
    "nacl": ("gary/core/access/trust/keys.py",),
    "matplotlib": ("simulations/plots.py",),
    "joblib": ("simulations/trials.py",),
    "cronsim": ("gary/spec/schedules.py",),
    "pyfastcdc": ("gary/transfer/images/pieces.py",),
    "apprise": ("gary/daemon/notifications/sender_process.py",),
    "requests": ("gary/daemon/notifications/sender_process.py",),
    "dask": ("simulations/trials.py",),
}
"""The files that may import each third-party package. A path that ends with a slash includes everything under it."""

CORES = {
    "gossip": ("membership",),
    "crdt": ("replica", "exchange"),
    "gary": ("core",),
}
NOT_IN_CORES = {"asyncio", "socket", "time", "threading", "secrets", "subprocess", "sqlite3", "datetime"}
"""A core receives clocks, randomness and IO as arguments, so it must not import these modules."""

TOP_LEVEL = {
    *("pyproject.toml", "gary", "crdt", "gossip", "tests", "simulations", "docs"),
    *("README.md", "LICENSE", "CHANGELOG.md", "Makefile", "requirements.lock", "requirements-agent.lock"),
}


@functools.cache
def _import_statements(file: Path) -> list[ast.Import | ast.ImportFrom]:
    """Return the imports anywhere in ``file``. Expressions contain none, and skipping them saves most of the time."""
    nodes: list[ast.AST] = [ast.parse(file.read_text())]
    for node in nodes:
        nodes += (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr))
    return [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]


@functools.cache
def _imports(file: Path) -> frozenset[str]:
    """Return every module that ``file`` imports anywhere, with relative imports made absolute."""
    package = file.relative_to(REPOSITORY).parent.parts
    found: set[str] = set()
    for node in _import_statements(file):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else ()
            found.add(".".join((*base, *((node.module,) if node.module else ()))))
    return frozenset(found)


def _sources(package: str) -> list[Path]:
    return sorted((REPOSITORY / package).rglob("*.py"))


def _tracked() -> list[Path]:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=REPOSITORY, capture_output=True, check=False)
    if listed.returncode != 0:
        pytest.skip("not a Git checkout")
    return [Path(name) for name in listed.stdout.decode().split("\0") if name]


@pytest.mark.parametrize("package", PACKAGES)
def test_packages_import_only_downwards(package: str) -> None:
    for file in _sources(package):
        ours = {name.partition(".")[0] for name in _imports(file)} & {*PACKAGES, "tests"}
        assert ours <= MAY_IMPORT[package], file


@pytest.mark.parametrize("module", list(ONLY_IN))
def test_a_third_party_package_is_imported_only_where_allowed(module: str) -> None:
    users = {
        file.relative_to(REPOSITORY).as_posix()
        for package in PACKAGES
        for file in _sources(package)
        if any(name == module or name.startswith(f"{module}.") for name in _imports(file))
    }
    assert users
    violations = {
        user
        for user in users
        if not any(user == place or (place[-1] == "/" and user.startswith(place)) for place in ONLY_IN[module])
    }
    assert not violations


def test_cores_import_no_clock_randomness_or_io() -> None:
    for package, names in CORES.items():
        for core in (REPOSITORY / package / name for name in names):
            files = [core.with_suffix(".py")] if core.with_suffix(".py").exists() else sorted(core.rglob("*.py"))
            assert files, core
            for file in files:
                assert not {name.partition(".")[0] for name in _imports(file)} & NOT_IN_CORES, file


ADAPTER_INTERFACES = {
    *(
        f"gary.{name}.base"
        for name in ("network.cluster_socket", "volumes", "network", "runtime", "storage", "transfer")
    ),
    *(
        "gary.volumes.replication.snapshots",
        "gary.runtime.errors",
        "gary.runtime.other_containers",
        "gary.transfer.images.image_identity",
    ),
}
"""All that the core may import from Gary's other packages, except the ``SHARED`` ones."""
SHARED = ("gary.model", "gary.protocol", "gary.spec", "gary.text")
IO_MODULES = (NOT_IN_CORES - {"time", "datetime"}) | {"os", "shutil", "ctypes", "aiohttp"}
SEE_THE_NODE = {"agent.py", "gossip.py", "inbox.py", "full_disk_start.py", "host_shutdown.py", "metrics.py"}


@functools.cache
def _modules_named(file: Path) -> set[str]:
    """Return our own modules that ``file`` imports anywhere, also inside functions or under ``TYPE_CHECKING``."""
    named = set()
    for node in _import_statements(file):
        if isinstance(node, ast.Import):
            named |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), _module_name(file.parent))
            inner = (f"{source}.{alias.name}" for alias in node.names)
            named |= {name if _place(name) else source for name in inner}
    return {name for name in named if _place(name)}


def _module_name(path: Path) -> str:
    return ".".join(path.relative_to(REPOSITORY).with_suffix("").parts).removesuffix(".__init__")


@functools.cache
def _place(module: str) -> Path | None:
    path = REPOSITORY / module.replace(".", "/")
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()), None)


def _used_by_the_core() -> set[Path]:
    """Return the files in ``gary`` outside the core that it imports, directly or through each other."""
    core = set(_sources("gary/core"))
    found, pending = set(core), list(core)
    while pending:
        new = {_place(name) for name in _modules_named(pending.pop()) if name.startswith("gary.")} - found
        found |= new
        pending += new
    return found - core


def test_the_core_imports_only_the_interfaces_of_adapters() -> None:
    in_packages = {_module_name(file) for file in _used_by_the_core() if file.parent != REPOSITORY / "gary"}
    assert {name for name in in_packages if not name.startswith(SHARED)} == ADAPTER_INTERFACES


def test_the_core_imports_no_io_through_other_modules() -> None:
    for file in _used_by_the_core():
        assert not {name.partition(".")[0] for name in _imports(file)} & IO_MODULES, file


def test_only_the_agent_and_its_direct_parts_see_the_entire_node() -> None:
    core, ways = REPOSITORY / "gary/core", {"gary.core.node", "gary.core.agent"}
    found = {file.relative_to(core).as_posix() for file in _sources("gary/core") if _modules_named(file) & ways}
    assert found == SEE_THE_NODE, "declare the parts that you use in a protocol, as each node_interface.py does"


def test_the_architecture_page_lists_the_same_interfaces_and_users_of_the_node() -> None:
    paragraphs = (REPOSITORY / "docs/internals/architecture.md").read_text().split("\n\n")

    def files_beside(words: str) -> set[str]:
        (paragraph,) = (each for each in paragraphs if words in each)
        return set(re.findall(r"`([\w/]+\.py)`", paragraph))

    assert files_beside("`Node`") == {*SEE_THE_NODE, "node_interface.py"}
    listed = {_module_name(REPOSITORY / "gary" / file) for file in files_beside("`base.py`") - {"base.py"}}
    assert listed == {name for name in ADAPTER_INTERFACES if not name.endswith(".base")}


PARTS_OF_THE_NODE = ("access", "containers", "nodes", "volumes")
"""The modules directly in these folders of the core use the deployments, which in turn use them through protocols."""
OWN_PACKAGES = ("access/trust", "networks/floating", "nodes/clones", "replication/failover")


def _package_of(file: Path, root: Path) -> str | None:
    """Return the sibling below ``root`` that has ``file``. In the core, a single module counts as none."""
    if not file.is_relative_to(root):
        return None
    first, *rest = file.relative_to(root).parts
    if root.name == "core" and len(rest) > 1 and f"{first}/{rest[0]}" in OWN_PACKAGES:
        return f"{first}/{rest[0]}"
    is_single = not rest or (root.name == "core" and first in PARTS_OF_THE_NODE and len(rest) == 1)
    return None if is_single and "core" in root.parts[-2:] else first


@pytest.mark.parametrize("folder", ["gary", "gary/core", "gary/core/commands"])
def test_there_is_no_import_cycle_between_siblings(folder: str) -> None:
    root, imports = REPOSITORY / folder, TopologicalSorter()
    for file in _sources(folder):
        if own := _package_of(file, root):
            imports.add(own, *{_package_of(_place(module), root) for module in _modules_named(file)} - {own, None})
    imports.prepare()  # Raises ``CycleError``, which names the cycle.


def test_there_is_no_import_cycle_between_modules() -> None:
    imports = {_module_name(file): _modules_named(file) for package in PACKAGES for file in _sources(package)}
    TopologicalSorter(imports).prepare()


DATA_RECORDS = {
    *("volume_claims", "own_claims", "homes", "releases", "home_by_slot", "recorded_homes", "stopped_on"),
    *("data_at", "next_turn", "sent_to", "nodes_of", "draft.claim", "draft.release", "draft.cancel_release"),
}
"""The attributes of ``State`` and ``Draft`` that read or write the records of where data is."""
PLANNED_HOMES = {"plan.homes"}


def _data_records_in(source: str) -> set[str]:
    attributes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Attribute))
    used = {f"{ast.unparse(node.value).rpartition('.')[2]}.{node.attr}" for node in attributes} - PLANNED_HOMES
    return {each for each in used if {each, each.partition(".")[2]} & DATA_RECORDS}


@pytest.mark.long
def test_only_one_package_reads_and_writes_the_records_of_where_data_is() -> None:
    owners = {
        REPOSITORY / "gary/core/deployments" / name for name in ("volumes", "replication", "backups", "documents")
    }
    found = {file: _data_records_in(file.read_text()) for file in _sources("gary") if file.parent not in owners}
    assert {file: used for file, used in found.items() if used} == {}, "use data_places.py and home_records.py"


@pytest.mark.parametrize(
    "code", ["a.state.volume_claims", "coming().homes", "a.locations.nodes_of(b)", "draft.claim(a)"]
)
def test_a_second_reader_or_writer_of_the_data_records_is_noticed(code: str) -> None:
    assert _data_records_in(code)


@pytest.mark.long
def test_the_agent_process_does_not_load_modules_that_it_does_not_need() -> None:
    useless = {
        *("typer", "rich", "pydantic", "yaml", "argparse", "gary.cli", "gary.compose"),
        *("prometheus_client", "tomllib", "frozenlist._frozenlist", "cronsim", "gary.backups.restic"),
        *("aiohttp.web_app", "aiohttp.web_urldispatcher", "gary.docker_client.containers"),
        *(
            "gary.core.replication.participant",
            "gary.daemon.replication.fence",
            "gary.daemon.replication.snapshot_host",
        ),
        *("gary.core.commands.doctor.facts", "gary.core.commands.status.placement_facts"),
        *("apprise", "requests", "gary.core.notifications", "gary.daemon.notifications.delivery"),
        *(
            "gary.daemon.networks.floating_addresses",
            "gary.daemon.containers.projects",
            "gary.daemon.volumes.data_host",
        ),
        *("gary.core.io.backup_requests", "gary.core.io.snapshot_requests"),
        "gary.protocol.replies",
    }
    assert all(find_spec(name) for name in useless if name.startswith("gary."))
    code = (
        "import importlib, sys; from gary.daemon import launch; launch.load(); "
        "[importlib.import_module(name) for name in "
        "('gossip.nng', 'gary.runtime.docker.runtime', 'gary.runtime.process')]; "
        f"print(sorted({useless!r} & set(sys.modules)))"
    )
    ended = subprocess.run(
        [sys.executable, "-c", code], cwd=REPOSITORY, capture_output=True, text=True, timeout=60, check=True
    )
    assert ended.stdout == "[]\n"


def test_the_top_level_has_only_the_expected_entries() -> None:
    entries = {path.parts[0] for path in _tracked()}
    assert {entry for entry in entries if not entry.startswith(".")} <= TOP_LEVEL


def test_the_version_is_the_same_everywhere() -> None:
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    assert project["version"] == gary.__version__


def test_the_lock_file_names_versions_and_hashes_and_no_hosts() -> None:
    text = (REPOSITORY / "requirements.lock").read_text()
    assert not re.search(r"://|@ |^-|^\s+-(?!-hash)|/(home|root|tmp|opt|usr|var)/", text, re.MULTILINE)
    pinned = re.findall(
        r"^([a-z0-9][a-z0-9._-]*)==\S+(?: ; .+)? \\\n    --hash=sha256:[0-9a-f]{64}", text, re.MULTILINE
    )
    assert set(pinned) == set(re.findall(r"^([a-z0-9][a-z0-9._-]*)", text, re.MULTILINE))
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    asked = project["project"]["dependencies"] + project["project"]["optional-dependencies"]["dev"]
    asked += project["build-system"]["requires"]
    names = {re.split(r"[^A-Za-z0-9._-]", requirement)[0] for requirement in asked}
    assert names <= set(pinned)


def test_no_file_contains_a_path_from_a_developer_machine() -> None:
    for path in _tracked():
        file = REPOSITORY / path
        if file.is_file() and file != Path(__file__):
            found = re.search(rb"/(?:work|root|home/[a-z]+)/[a-z]|/tmp/(?:venv|team)", file.read_bytes())
            assert not found, f"{path}: {found}"


MAY_NAME_OLD_RELEASES = (
    *("CHANGELOG.md", "docs/internals/formats.md", "docs/operating/upgrading.md", "gary/migration/"),
    *("tests/gary/migration/", "tests/gary/state/", "tests/releases/", "tests/engines/releases.py"),
    *("tests/engines/upgrades/", "tests/simulations/upgrades/", "tests/installing/", "tests/gary/cli/setup/"),
    "tests/test_architecture.py",
)
OLD_RELEASE = re.compile(
    r"""
    Gary\ 0\.[12]\b | _0_(1[4-8]|[12])(?!\d)
    | (?<![\w.]) 0\.1[4-8] (\.0\b | \ [a-z]{4}) | [A-Za-z]\ 0\.1[4-8]\b (?!\.\d | \ ?(%|m?s\b))
    """,
    re.VERBOSE,
)


def names_old_release(line: str) -> bool:
    """restic has the same version numbers, and a test of an upgrade may install any release."""
    return bool(OLD_RELEASE.search(line)) and "restic" not in line and 'released("' not in line


@pytest.mark.parametrize(
    ("line", "is_named"),
    [
        *((line, True) for line in ("Gary 0.1 did", "needs 0.18.", "0.17 ignores it", '"0.14.0"', "test_of_0_16_x")),
        *((line, False) for line in ("Gary 0.19.0", "takes 0.15 s", "SHARE = 0.15", "10.0.0.18", "restic 0.14")),
    ],
)
def test_the_name_of_an_old_release_is_told_from_other_numbers(line: str, is_named: bool) -> None:
    assert names_old_release(line) is is_named


def test_only_the_migration_and_the_pages_on_upgrades_name_a_release_of_an_earlier_format() -> None:
    tracked = subprocess.check_output(["git", "ls-files", "*.py", "*.md", "*.sh", "*.toml"], cwd=REPOSITORY, text=True)
    files = [name for name in tracked.splitlines() if not name.startswith(MAY_NAME_OLD_RELEASES)]
    named = [
        f"{name}: {line.strip()}"
        for name in files
        if (REPOSITORY / name).exists()
        for line in (REPOSITORY / name).read_text(encoding="utf-8").splitlines()
        if ("0.1" in line or "0.2" in line or "_0_" in line) and names_old_release(line)
    ]
    assert named == [], "say what the data lacks instead, or move the code to gary/migration/ (rule 12)"
