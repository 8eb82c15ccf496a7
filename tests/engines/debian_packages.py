"""Downloads and unpacks packages of another Debian suite from this machine's mirror."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.engines.namespaces import run

DOWNLOAD_TIMEOUT_S = 600.0
_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


class Suite:
    """The package lists of a suite. Its methods raise ``CommandError``."""

    def __init__(self, state: Path, architecture: str) -> None:
        self._architecture = architecture
        self._state = state

    def update(self) -> None:
        self._apt("apt-get", "update")

    def dependencies(self, package: str) -> list[str]:
        """Return the names of the direct dependencies of ``package``."""
        fields = (line.split() for line in self._apt("apt-cache", "depends", package).splitlines())
        return [words[1] for words in fields if words[0] == "Depends:"]

    def with_dependencies(self, *packages: str) -> list[str]:
        """Return all that an installation of ``packages`` needs, except for Debian's essential packages."""
        plan = self._apt("apt-get", "install", "--simulate", "--no-install-recommends", *packages)
        return [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]

    def unpack(self, root: Path, *packages: str) -> None:
        """Extract ``packages`` under ``root``, without their dependencies and without running their scripts."""
        self._apt("apt-get", "download", *packages)
        for package in sorted(self._state.glob("*.deb")):
            run(["dpkg-deb", "--extract", str(package), str(root)], timeout_s=DOWNLOAD_TIMEOUT_S)
            package.unlink()

    def _apt(self, program: str, *words: str) -> str:
        options = {
            "Dir::Etc::SourceList": self._state / "sources.list",
            "Dir::Etc::SourceParts": self._state / "sources.list.d",
            "Dir::State::Lists": self._state / "lists",
            "Dir::State::status": self._state / "status",
            "Dir::Cache": self._state,
            "APT::Sandbox::User": "root",
            "APT::Update::Error-Mode": "any",
        }
        if self._architecture:
            options |= dict.fromkeys(("APT::Architecture", "APT::Architectures"), self._architecture)
        flags = [f"--option={key}={value}" for key, value in options.items()]
        command = ["env", f"--chdir={self._state}", "LC_ALL=C", program, "-qq", *flags, *words]
        return run(command, timeout_s=DOWNLOAD_TIMEOUT_S)


@contextlib.contextmanager
def suite(name: str, architecture: str = "") -> Iterator[Suite]:
    """Yield the suite ``name``. Apt uses a temporary state directory, so the machine's own state is unchanged."""
    with tempfile.TemporaryDirectory() as directory:
        state = Path(directory)
        for below in ("lists/partial", "sources.list.d"):
            (state / below).mkdir(parents=True)
        (state / "status").touch()
        (state / "sources.list").write_text(f"deb [signed-by={_KEYRING}] {debian_mirror()} {name} main\n")
        packages = Suite(state, architecture)
        packages.update()
        yield packages


def debian_mirror() -> str:
    """Return the URL of this machine's Debian mirror."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Label: Debian"]
    mirrors = run(query, timeout_s=DOWNLOAD_TIMEOUT_S).split()
    assert mirrors, "apt has no Debian mirror: run 'apt-get update'"
    return mirrors[0]
