"""Creates a minimal Debian system in a directory, and builds Gary's package for it.

All its mounts are in namespaces that disappear when the test's process exits.

To save time, most hosts start with Docker and Gary's dependencies installed. All filter reverse paths strictly. Apt and
pip use files that were downloaded beforehand.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import ssl
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from tests.engines.debian_packages import debian_mirror
from tests.engines.namespaces import workspace
from tests.engines.releases import COMMITS, REPOSITORY, check_out, once
from tests.gary.network.guest import DEBIAN_12, DEBIAN_13

HOST_SUITE = DEBIAN_12
BASES = REPOSITORY / "build" / "debian"
COMMAND_TIMEOUT_S = 1200.0
CLEAN = ("env", "-i", "PATH=/usr/sbin:/usr/bin", "HOME=/root", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive")
ISOLATED = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child")
MASKED = (
    *(f"systemd-{name}.service" for name in ("udevd", "udev-trigger", "sysctl", "modules-load", "binfmt")),
    *(f"systemd-{name}.service" for name in ("timesyncd", "pstore", "random-seed")),
    *(f"systemd-udevd-{name}.socket" for name in ("control", "kernel")),
    *(f"proc-sys-fs-binfmt_misc.{kind}" for kind in ("mount", "automount")),
    *(f"{name}.timer" for name in ("apt-daily", "apt-daily-upgrade", "fstrim", "e2scrub_all")),
    *(f"{name}.service" for name in ("apparmor", "cgroupfs-mount", "e2scrub_reap", "console-getty", "modprobe@")),
)
"""The units that would act on the machine's kernel or devices, which a booted system shares."""

_SOURCES = (
    *("crdt", "gary", "gossip", "simulations"),
    *("LICENSE", "Makefile", "README.md", "pyproject.toml", "requirements.lock"),
)
_CONTROL = "gary/packaging/debian/control"
_RECIPE = ("tests/installing/debian.py", _CONTROL, "gary/packaging/requirements-agent.lock")
MORE_PACKAGES = {DEBIAN_13: "apparmor kmod udev", "sid": "sudo-rs rust-coreutils"}
"""What tests install on a suite, besides Docker and Gary's dependencies."""
_SERVER = "systemd-sysv dbus libpam-systemd ifupdown procps openssh-server wireguard-go"
"""What a new server has. wireguard-go replaces the module of Debian's kernel, which this machine's kernel may lack."""
_SETTINGS = {
    "etc/dpkg/dpkg.cfg.d/quick": "force-unsafe-io\n",
    # Otherwise wireguard-tools recommends a kernel, whose initramfs takes minutes.
    "etc/apt/preferences.d/no-kernel": "Package: linux-image-* wireguard-dkms\nPin: version *\nPin-Priority: -1\n",
}
_OFFLINE = {
    "etc/apt/apt.conf.d/offline": 'Binary::apt::APT::Keep-Downloaded-Packages "true";\nAcquire::Retries "0";\n',
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
}
_DOWNLOAD_WHEELS = """
python3 -m venv /tools
/tools/bin/pip --quiet download --only-binary :all: --requirement /requirements-agent.lock --dest /srv/wheels
rm -r /tools /requirements-agent.lock /host-ca.pem
"""


def run(*command: str | Path) -> str:
    """Run ``command``, assert that it succeeds, and return stdout and stderr combined."""
    result = attempt(*command)
    assert result.returncode == 0, f"{command}: {result.stdout}"
    return result.stdout.strip()


def attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )


def write_files(root: Path, files: Mapping[str, str], mode: int = 0o644) -> None:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
        (root / name).chmod(mode)


def cached_system(suite: str) -> Path:
    """Return the disk of a new server, which must not be changed. Its caches let apt and pip work without a network.

    It is cached until its recipe or Gary's dependencies change.
    """
    return _cached(f"system-{suite}", _RECIPE, lambda cache: _create_systems(cache / "root", suite)) / "root"


def prepared(system: Path) -> Path:
    """Return ``system`` with Docker and Gary's dependencies installed. That saves each host most of its setup."""
    return system.with_name("prepared")


def cached_package(system: Path) -> Path:
    """Return this checkout's package for ``system``. It is cached until its sources change."""
    cache = _cached(f"package-{_suite_of(system)}", _SOURCES, lambda cache: _make_package(system, REPOSITORY, cache))
    (package,) = cache.glob("*.deb")
    return package


def _cached(name: str, sources: Sequence[str], fill: Callable[[Path], None]) -> Path:
    listed = run("git", "-C", REPOSITORY, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *sources)
    digest = hashlib.sha256()
    for file in sorted(listed.split("\0")):
        if (path := REPOSITORY / file).is_file():
            digest.update(f"{file}\0{path.stat().st_mode}\0".encode() + path.read_bytes())
    cache = BASES / name / digest.hexdigest()[:12]

    def replace() -> None:
        for outdated in set(filter(Path.is_dir, cache.parent.iterdir())) - {cache}:
            shutil.rmtree(outdated)
        fill(cache)

    once(cache, replace)
    return cache


def _create_systems(bare: Path, suite: str) -> None:
    depends = re.findall(r"[:,] ([\w+-]+)", re.search(r"\nDepends(.*)", (REPOSITORY / _CONTROL).read_text())[1])
    packages, full = " ".join(("ca-certificates", "python3-venv", *depends)), prepared(bare)
    _copy_base(suite, bare)
    download = f"apt-get install --yes --download-only docker.io sudo {packages} {MORE_PACKAGES.get(suite, '')}"
    run_in(bare, "apt-get update --error-on=any", download)
    _list_only_present_packages(bare)
    copy_system(bare, full)
    shutil.copy(REPOSITORY / "requirements-agent.lock", full)
    run_in(
        full,
        f"export NEEDRESTART_SUSPEND=1 {_pip_variables(full)}",
        f"apt-get install --yes --no-install-recommends {packages}",
        "apt-get install --yes docker.io",
        _DOWNLOAD_WHEELS,
    )
    shutil.copytree(full / "srv/wheels", bare / "srv/wheels")
    for root in (bare, full):
        write_files(root, {**_OFFLINE, "etc/resolv.conf": ""})
        (root / "usr/sbin/policy-rc.d").unlink()


def copy_system(system: Path, root: Path) -> None:
    run("cp", "--archive", "--reflink=auto", system, root)


def _list_only_present_packages(root: Path) -> None:
    """Remove what cannot be installed offline from apt's lists. Reading all of Debian takes seconds in each call."""
    present = set(re.findall(r"^Package: (.+)", (root / "var/lib/dpkg/status").read_text(), re.MULTILINE))
    present |= {file.name.partition("_")[0] for file in root.glob("var/cache/apt/archives/*.deb")}
    for index in root.glob("var/lib/apt/lists/*_Packages"):
        entries = index.read_text().strip().split("\n\n")
        index.write_text("".join(f"{entry}\n\n" for entry in entries if entry.split(maxsplit=2)[1] in present))
    for cache in root.glob("var/cache/apt/*.bin"):
        cache.unlink()


def run_in(root: Path, *commands: str) -> None:
    run(*ISOLATED, "chroot", root, *CLEAN, "sh", "-ec", "\n".join(commands))


def _copy_base(suite: str, root: Path) -> None:
    """The base takes minutes to create, so it is cached until its recipe changes, or until ``make clean``."""
    cache = BASES / f"{suite}-{hashlib.sha256(repr((_SERVER, _SETTINGS, MASKED)).encode()).hexdigest()[:8]}"
    once(cache, lambda: _bootstrap(cache / "root", suite))
    copy_system(cache / "root", root)


def _bootstrap(root: Path, suite: str) -> None:
    apt = run("apt-config", "dump", "Acquire::http", "Acquire::Check-Valid-Until") + '\nAcquire::Languages "none";\n'
    write_files(root, {**_SETTINGS, "etc/apt/apt.conf.d/host": apt, "etc/hosts": Path("/etc/hosts").read_text()})
    # usr-is-merged avoids usrmerge, which would pull in Perl.
    run(*ISOLATED, "debootstrap", "--variant=minbase", "--include=usr-is-merged", suite, root, debian_mirror())
    write_files(root, {"usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n"}, 0o755)
    run_in(
        root,
        "mkdir -p /etc/systemd/system",
        *(f"ln -sf /dev/null /etc/systemd/system/{unit}" for unit in MASKED),
        "apt-get update --error-on=any",
        f"apt-get install --yes --no-install-recommends {_SERVER}",
        "apt-get clean",
        "rm -f /etc/machine-id /var/lib/dbus/machine-id",
    )


def _make_package(system: Path, source: Path, target: Path) -> None:
    """Build the package on its own Debian release, as docs/operating/installing.md describes."""
    with workspace() as directory:
        root = directory / "builder"
        if _suite_of(system) == HOST_SUITE:
            run("make", "-C", source, "package", "PYTHON=/usr/bin/python3", f"DIST={root}")
        else:
            copy_system(prepared(system), root)
            shutil.copy("/etc/resolv.conf", root / "etc")
            (root / "etc/pip.conf").unlink()
            variables = copy_checkout(root, source)
            run_in(root, "cd /checkout", f"{variables} sh gary/packaging/build.sh package /usr/bin/python3 /")
        shutil.copy(*root.glob("*.deb"), target)


def copy_checkout(root: Path, source: Path) -> str:
    """Copy ``source`` to /checkout. Return the variables with which pip uses this machine's index and CAs there."""
    shutil.copytree(source, root / "checkout", ignore=shutil.ignore_patterns(".*", "build", "tests", "__pycache__"))
    return _pip_variables(root)


def _pip_variables(root: Path) -> str:
    shutil.copy(os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile, root / "host-ca.pem")
    index = f"PIP_INDEX_URL={shlex.quote(url)}" if (url := os.environ.get("PIP_INDEX_URL")) else ""
    return f"PIP_CERT=/host-ca.pem {index}"


def _suite_of(system: Path) -> str:
    return system.parents[1].name.removeprefix("system-")


def released_package(version: str, system: Path) -> Path:
    """Return the package of a past release for ``system``. It is cached until ``make clean``."""
    cache = BASES / f"gary-{version}-{_suite_of(system)}"

    def build() -> None:
        with workspace() as source:
            check_out(COMMITS[version], source)
            _make_package(system, source, cache)

    once(cache, build)
    (package,) = cache.glob("*.deb")
    return package
