"""Creates a minimal Debian system in a directory, and builds Gary's package for it.

All its mounts are in namespaces that disappear when the test's process exits.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import ssl
import subprocess
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from simulations.releases.archive import read
from tests.engines.debian_packages import debian_mirror
from tests.engines.namespaces import workspace
from tests.engines.releases import REPOSITORY, check_out, once

HOST_SUITE = "bookworm"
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
    *("crdt", "gary", "gossip", "simulations", "tests/installing/debian.py"),
    *("LICENSE", "Makefile", "README.md", "pyproject.toml", "requirements.lock"),
)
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
/usr/bin/python3 -m venv {0}/tools
{0}/tools/bin/pip --quiet download --only-binary :all: --requirement {1}/requirements-agent.lock --dest {0}/wheels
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
    """Return a system from ``create_system``, which must not be changed. It is cached until its sources change."""
    listed = run("git", "-C", REPOSITORY, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_SOURCES)
    digest = hashlib.sha256()
    for name in sorted(listed.split("\0")):
        if (path := REPOSITORY / name).is_file():
            digest.update(f"{name}\0{path.stat().st_mode}\0".encode() + path.read_bytes())
    cache = BASES / f"system-{suite}" / digest.hexdigest()[:12]

    def create() -> None:
        for outdated in set(filter(Path.is_dir, cache.parent.iterdir())) - {cache}:
            shutil.rmtree(outdated)
        create_system(cache / "root", suite)

    once(cache, create)
    return cache / "root"


def create_system(root: Path, suite: str, more_packages: str = "") -> None:
    """Create a bare system with this checkout's package in /root. Its caches let apt and pip work without a network."""
    builder = root.with_name("builder")
    with ThreadPoolExecutor() as pool:
        package = pool.submit(_make_package, builder, suite, REPOSITORY)
        _copy_base(suite, root)
        _run_in(root, "apt-get update --error-on=any", "apt-get install --yes --download-only docker.io")
        shutil.copy(package.result(), root / "root")
    shutil.move(builder / "wheels", root / "srv")
    _run_in(root, "cd", f"apt-get install --yes --download-only python3-venv sudo {more_packages} ./gary_*.deb")
    _list_only_present_packages(root)
    write_files(root, _OFFLINE)
    (root / "usr/sbin/policy-rc.d").unlink()
    (root / "etc/resolv.conf").write_text("")


def _list_only_present_packages(root: Path) -> None:
    """Remove what cannot be installed offline from apt's lists. Reading all of Debian takes seconds in each call."""
    present = set(re.findall(r"^Package: (.+)", (root / "var/lib/dpkg/status").read_text(), re.MULTILINE))
    present |= {file.name.partition("_")[0] for file in root.glob("var/cache/apt/archives/*.deb")}
    for index in root.glob("var/lib/apt/lists/*_Packages"):
        entries = index.read_text().strip().split("\n\n")
        index.write_text("".join(f"{entry}\n\n" for entry in entries if entry.split(maxsplit=2)[1] in present))
    for cache in root.glob("var/cache/apt/*.bin"):
        cache.unlink()


def _run_in(root: Path, *commands: str) -> None:
    run(*ISOLATED, "chroot", root, *CLEAN, "sh", "-ec", "\n".join(commands))


def _copy_base(suite: str, root: Path) -> None:
    """The base takes minutes to create, so it is cached until its recipe changes, or until ``make clean``."""
    cache = BASES / f"{suite}-{hashlib.sha256(repr((_SERVER, _SETTINGS, MASKED)).encode()).hexdigest()[:8]}"
    once(cache, lambda: _bootstrap(cache / "root", suite))
    run("cp", "--archive", "--reflink=auto", cache / "root", root)


def _bootstrap(root: Path, suite: str) -> None:
    apt = run("apt-config", "dump", "Acquire::http", "Acquire::Check-Valid-Until") + '\nAcquire::Languages "none";\n'
    write_files(root, {**_SETTINGS, "etc/apt/apt.conf.d/host": apt, "etc/hosts": Path("/etc/hosts").read_text()})
    # usr-is-merged avoids usrmerge, which would pull in Perl.
    run(*ISOLATED, "debootstrap", "--variant=minbase", "--include=usr-is-merged", suite, root, debian_mirror())
    write_files(root, {"usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n"}, 0o755)
    _run_in(
        root,
        "mkdir -p /etc/systemd/system",
        *(f"ln -sf /dev/null /etc/systemd/system/{unit}" for unit in MASKED),
        "apt-get update --error-on=any",
        f"apt-get install --yes --no-install-recommends {_SERVER}",
        "apt-get clean",
        "rm -f /etc/machine-id /var/lib/dbus/machine-id",
    )


def _make_package(directory: Path, suite: str, source: Path) -> Path:
    """Build the package on its own Debian release, as docs/operating/installing.md describes."""
    if suite == HOST_SUITE:
        run("make", "-C", source, "package", "PYTHON=/usr/bin/python3", f"DIST={directory}")
        if source == REPOSITORY:  # Hosts build only this checkout's package.
            run("sh", "-ec", _DOWNLOAD_WHEELS.format(directory, source))
    else:
        _copy_base(suite, directory)
        _make_package_in(directory, source)
    (package,) = directory.glob("*.deb")
    return package


def copy_checkout(root: Path, source: Path) -> str:
    """Copy ``source`` to /checkout. Return the variables with which pip uses this machine's index and CAs there."""
    shutil.copytree(source, root / "checkout", ignore=shutil.ignore_patterns(".*", "build", "tests", "__pycache__"))
    shutil.copy(os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile, root / "host-ca.pem")
    index = f"PIP_INDEX_URL={shlex.quote(url)}" if (url := os.environ.get("PIP_INDEX_URL")) else ""
    return f"PIP_CERT=/host-ca.pem {index}"


def _make_package_in(root: Path, source: Path) -> None:
    """Build the package, and leave it at the top of ``root``."""
    variables = copy_checkout(root, source)
    _run_in(
        root,
        "apt-get update --error-on=any",
        "apt-get install --yes --no-install-recommends make python3 python3-venv",
        f"export {variables}",
        "make -C /checkout package DIST=/",
        _DOWNLOAD_WHEELS.format("", "/checkout"),
    )


def released_package(version: str, system: Path) -> Path:
    """Return the package of a past release for ``system``. It is cached until ``make clean``."""
    suite = re.search(r"VERSION_CODENAME=(\w+)", (system / "usr/lib/os-release").read_text())[1]
    cache = BASES / f"gary-{version}-{suite}"

    def build() -> None:
        with workspace() as directory:
            check_out(read(version)[0], directory / "source")
            shutil.copy(_make_package(directory / "builder", suite, directory / "source"), cache)

    once(cache, build)
    (package,) = cache.glob("*.deb")
    return package
