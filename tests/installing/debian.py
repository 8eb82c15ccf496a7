"""Creates a minimal Debian in a directory, and boots it with its own systemd and no network.

All its mounts are in namespaces that disappear when the test's process exits.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HOST_SUITE = "bookworm"
COMMAND_TIMEOUT_S = 900.0
WAIT_S = 120.0
CLEAN = ("env", "-i", "PATH=/usr/sbin:/usr/bin", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive")
ISOLATED = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child")


def run(*command: str | Path) -> str:
    """Run ``command``, assert that it succeeds, and return stdout and stderr combined."""
    result = _attempt(*command)
    assert result.returncode == 0, f"{command}: {result.stdout}"
    return result.stdout.strip()


def _attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )


def bootstrap(root: Path, suite: str) -> None:
    """Install Debian's required packages and systemd from this host's apt mirror."""
    conditions = ("Origin: Debian", f"Codename: {HOST_SUITE}")
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", *conditions).split()
    assert mirrors, "apt has no Debian mirror; run apt-get update"
    settings = {
        "etc/dpkg/dpkg.cfg.d/quick": "force-unsafe-io\n",
        "etc/apt/apt.conf.d/host": run("apt-config", "dump", "Acquire::http") + '\nAcquire::Languages "none";\n',
        "etc/hosts": Path("/etc/hosts").read_text(),
    }
    for name, content in settings.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    # usr-is-merged avoids usrmerge, which would pull in Perl.
    run(*ISOLATED, "debootstrap", "--variant=minbase", "--include=systemd,usr-is-merged", suite, root, mirrors[0])
    (root / "etc/hostname").write_text("bare\n")


def make_package_in(root: Path, checkout: Path) -> Path:
    """Build and return the package in ``root`` as docs/start.md describes, with this host's pip index and CAs."""
    for name in run("git", "-C", checkout, "ls-files").splitlines():
        (root / "checkout" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout / name, root / "checkout" / name)
    shutil.copy(os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile, root / "host-ca.pem")
    index = [f"PIP_INDEX_URL={url}"] if (url := os.environ.get("PIP_INDEX_URL")) else []
    script = "apt-get update --error-on=any && apt-get install -y --no-install-recommends make python3 python3-venv"
    script += " && make -C /checkout package"
    run(*ISOLATED, "chroot", root, *CLEAN, "PIP_CERT=/host-ca.pem", *index, "sh", "-c", script)
    (package,) = root.glob("checkout/dist/*.deb")
    return package


def fetch_for(root: Path, package: Path) -> None:
    """Copy ``package`` to /gary.deb in ``root``, and download its dependencies into apt's cache."""
    shutil.copy(package, root / "gary.deb")
    script = "apt-get update --error-on=any && apt-get install -y --download-only --no-install-recommends /gary.deb"
    run(*ISOLATED, "chroot", root, *CLEAN, "sh", "-c", script)


@dataclass(frozen=True, slots=True)
class Debian:
    """A running system: its root directory, and the PID of its systemd as seen from this host."""

    root: Path
    pid: int

    def run(self, script: str) -> str:
        """Run ``script`` as root, assert that it succeeds, and return its output."""
        return run(*self._shell(script))

    def until(self, script: str) -> None:
        """Repeat ``script`` until it succeeds."""
        deadline = time.monotonic() + WAIT_S
        while (result := _attempt(*self._shell(script))).returncode:
            assert time.monotonic() < deadline, f"{script}: {result.stdout}\n{self.run('journalctl -n 40')}"
            time.sleep(0.3)

    def _shell(self, script: str) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--all", *CLEAN, "sh", "-ec", script]


@contextlib.contextmanager
def booted(root: Path) -> Iterator[Debian]:
    """Boot the system in ``root``, and kill it afterwards."""
    log = root.with_suffix(".log")
    with _cgroups() as groups, log.open("w") as output:
        # Use a private /run, because systemd-nspawn leaves locks and mounts there.
        script = "".join(f"echo 0 > {group}/cgroup.procs; " for group in groups) + 'mount -t tmpfs run /run; exec "$@"'
        boot = ["systemd-nspawn", f"--directory={root}", "--boot", "--private-network", "--console=pipe"]
        boot += ["--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--", "--unit=basic.target"]
        command = [*ISOLATED, "sh", "-ec", script, "sh", *boot]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process:
            try:
                deadline = time.monotonic() + WAIT_S
                while (pid := _systemd_below(process.pid)) is None:
                    assert process.poll() is None, log.read_text()
                    assert time.monotonic() < deadline, log.read_text()
                    time.sleep(0.1)
                system = Debian(root, pid)
                system.until("systemctl is-active basic.target")
                yield system
            finally:
                # A namespace's init process exits last, and unshare waits for it.
                for child in _children(process.pid):
                    os.kill(child, signal.SIGKILL)


def _children(pid: int, *conditions: str) -> list[int]:
    return [int(child) for child in _attempt("pgrep", "--parent", str(pid), *conditions).stdout.split()]


def _systemd_below(pid: int) -> int | None:
    return next((found for nspawn in _children(pid) for found in _children(nspawn, "--exact", "systemd")), None)


@contextlib.contextmanager
def _cgroups() -> Iterator[list[Path]]:
    """Create a child of this process's cgroup in each hierarchy that systemd manages."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    top = Path("/sys/fs/cgroup")
    leaf = f"gary-test-{os.urandom(4).hex()}"  # The same name in all, as systemd-nspawn copies it between them.
    groups = [
        Path(f"{mount}{own[name]}", leaf)
        for mount, name in ((top, ""), (top / "unified", ""), (top / "systemd", "name=systemd"))
        if (mount / "cgroup.procs").exists()
    ]
    try:
        for group in groups:
            group.mkdir()
        yield groups
    finally:
        for group in groups:
            for directory, _, _ in os.walk(group, topdown=False):
                Path(directory).rmdir()
