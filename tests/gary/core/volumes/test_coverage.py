"""Which mounts a deploy replicates, and which services it leaves on their host."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gary.core.commands.volumes.mounts.coverage import Coverage, paths_to_judge, plan_coverage
from gary.core.commands.volumes.mounts.path_owners import PathOwners
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import is_replicated_path
from gary.core.host.host_policy import Policy
from gary.core.volumes.path_search import PROJECT, HashedPath, SearchShared, trail
from gary.model.errors import CommandError
from gary.model.identity import Generation
from gary.spec import Spec, fingerprint, from_json, sources, to_json
from gary.spec.host_data import is_within
from gary.spec.ties import sharing
from gary.uploads.network_storage import is_on_network
from gary.uploads.search import search
from tests.gary.compose.test_replication import DEFAULT, FAILOVER, HEAL, HOLD, parse, service, settings

TOP = {"replicate": True, "partition": "failover"}


def state_of(spec: Spec | None) -> State:
    return State(specs={Generation("", 0, "0"): spec} if spec else {})


def covered(spec: Spec, old: Spec | None = None, *, exist: bool = True) -> Coverage:
    """Plan a deploy on one host, on which all paths ``exist`` or none does."""
    lacking = {} if exist else {mount.source: {"n"} for mount in paths_to_judge(state_of(old), spec)}
    return plan_coverage(state_of(old), spec, PathOwners(PathSearchResult(lacking=lacking), ["n"]))


@pytest.mark.parametrize(
    ("source", "if_present", "if_absent"),
    [
        *((path, FAILOVER, FAILOVER) for path in ("/srv/db", "/root/.shop", "/etc/letsencrypt", "./data")),
        *((path, HOLD, FAILOVER) for path in (".", "..", "/etc/pihole", "/usr/share/nginx/html")),
        *((path, HOLD, HOLD) for path in ("/home", "/home/ann", "/root/.ssh", "/mnt", "/var/lib/docker/volumes")),
        *((path, HEAL, HEAL) for path in ("/", "/etc/localtime", "/usr/bin/docker", "/tmp/x", "/run/docker.sock")),
    ],
)
def test_a_path_is_replicated_only_if_it_is_the_services_own(source, if_present, if_absent, monkeypatch) -> None:
    monkeypatch.chdir(Path(__file__).parent)  # The parent of the checkout may be a system directory, such as /tmp.
    for exist, mode in ((True, if_present), (False, if_absent)):
        coverage = covered(parse(TOP, a=service(f"{source}:/d")), exist=exist)
        assert settings(coverage.spec) == {"a": (DEFAULT if mode is FAILOVER else None, mode)}
        assert bool(coverage.warnings) is bool(coverage.waiting) is (mode is HOLD)


@pytest.mark.parametrize("path", ["/home", "/etc/pihole", "/srv/consume"])
@pytest.mark.parametrize("key", ["include_data", "exclude_data"])
def test_the_file_overrules_the_guess(path: str, key: str) -> None:
    spec = covered(parse(TOP, a=service("data:/v", f"{path}:/d") | {"x-gary": {key: [path]}})).spec
    assert settings(spec) == {"a": (DEFAULT, FAILOVER)}
    assert is_replicated_path(state_of(spec), path) is (key == "include_data")


def test_what_is_already_replicated_stays_as_it_is() -> None:
    spec = parse(TOP, a=service("/home:/a", ".:/b", "/srv/consume:/c"))
    assert covered(spec, spec) == Coverage(spec)


def test_nested_paths_in_separate_stores_are_not_merged_unasked() -> None:
    spec = parse(TOP, a=service("/srv/a:/d"), b=service("/srv/a/b:/d"))
    coverage = covered(spec, spec)
    assert sharing(coverage.spec) == {}
    assert "separate copies of /srv/a/b" in coverage.warnings[0]


def test_a_shared_directory_is_refused_if_replication_is_already_on() -> None:
    with pytest.raises(CommandError, match="/home belongs to the host"):
        covered(parse(TOP, a=service("data:/v", "/home:/d")), parse(TOP, a=service("data:/v")))


def test_data_in_a_system_path_keeps_its_host_when_replication_is_turned_off() -> None:
    written = service("/etc/letsencrypt:/d")
    (after,) = covered(parse(a=written), covered(parse(TOP, a=written)).spec).spec.services
    assert (sources(after), after.replicate, after.partition) == (("/etc/letsencrypt",), None, HOLD)


def test_data_in_a_system_path_follows_a_renamed_service() -> None:
    written = service("/etc/pihole:/d")
    old = covered(parse(TOP, a=written), exist=False).spec
    assert settings(covered(parse(TOP, b=written), old).spec) == {"b": (DEFAULT, FAILOVER)}


def test_a_path_that_a_global_service_reads_stays_on_the_host() -> None:
    reader = service("/srv/certs:/d:ro", other={"deploy": {"mode": "global"}})
    assert settings(covered(parse(TOP, a=service("/srv/certs:/d"), b=reader)).spec)["a"] == (None, HOLD)


PATHS = [
    "/srv/a",
    "/srv/a/b",
    "/srv/a/consume",
    "/home",
    "/home/u",
    "/etc/letsencrypt",
    "/etc/letsencrypt/live",
    "/etc/x",
]
MOUNTS = st.dictionaries(st.sampled_from(PATHS), st.sampled_from(["ro", "rw"]), max_size=3)


@given(st.lists(MOUNTS, min_size=1, max_size=3), st.booleans())
@example(mounts=[{"/srv/a/b": "rw"}, {"/srv/a": "ro", "/srv/a/consume": "rw"}], exist=False)
@example(mounts=[{"/etc/letsencrypt": "ro"}, {"/etc/letsencrypt/live": "rw"}], exist=False)
def test_all_users_of_a_replicated_path_share_its_store_and_a_redeploy_changes_nothing(
    mounts: list[dict[str, str]], exist: bool
) -> None:
    asked = parse(
        TOP, **{f"s{n}": service(*(f"{p}:{p}:{how}" for p, how in own.items())) for n, own in enumerate(mounts)}
    )
    spec = covered(asked, exist=exist).spec
    assert from_json(to_json(spec)) == spec == covered(asked, spec, exist=exist).spec
    assert [*map(fingerprint, spec.services)] == [*map(fingerprint, asked.services)]
    assert not is_replicated_path(state_of(spec), "/home")
    for writer in (each for each in spec.services if each.replicate):
        for path in sources(writer):
            users = {
                s.name
                for s in spec.services
                for m in s.mounts
                if is_within(m.source, path) or is_within(path, m.source)
            }
            assert users <= sharing(spec).get(writer.name, {writer.name})


def test_the_innermost_mount_tells_whether_a_path_is_on_the_network(tmp_path: Path) -> None:
    lines = ("a / ext4", r"b /my\040nas autofs", r"c /my\040nas nfs4", r"d /my\040nas/disk xfs")
    (table := tmp_path / "mounts").write_text("".join(f"{line} rw 0 0\n" for line in lines))
    paths = ("/my", "/my nas", "/my nas/films", "/my nas/disk/db")
    assert [is_on_network(path, table) for path in paths] == [False, True, True, False]


def test_a_host_reports_a_directory_with_a_compose_file(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").touch()
    sought = tuple(HashedPath(trail("salt", str(path)), 0) for path in (tmp_path, tmp_path / "data"))
    assert search(SearchShared("salt", sought, Policy())) == (PROJECT, "")
