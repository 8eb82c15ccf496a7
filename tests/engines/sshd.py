"""A real SSH server on a test host, and a user's ``ssh`` program that is configured to log in to it.

Both have their own keys and configuration, and the server has its own users. Nothing reads or writes ``~/.ssh``.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.engines.hosts import Host
from tests.engines.namespaces import address, run
from tests.engines.requirement import require_programs

SSHD = "/usr/sbin/sshd"
START_TIMEOUT_S = 20.0
GUEST, PASSWORD = "guest", "hunter2"
"""A user without privileges, who can log in with the key or with this password."""

_SERVER_CONFIG = """\
{settings}
ListenAddress {address}:{port}
HostKey {directory}/host_key
AuthorizedKeysFile {directory}/key.pub
PidFile none
StrictModes no
UsePAM no
PermitUserRC no
SetEnv {environment}
"""
_CLIENT_CONFIG = """\
Match all
    User root
    IdentityFile {directory}/key
    IdentitiesOnly yes
    IdentityAgent none
    UserKnownHostsFile {directory}/known_hosts
    GlobalKnownHostsFile /dev/null
    HostKeyAlias server
"""
_WITH_OWN_USERS = 'mkdir -p /run/sshd && mount --bind "$1" /etc/passwd && shift && exec "$@"'


class Ssh:
    """The keys and files of one user and of the servers that accept this user, in ``directory``.

    With ``environment``, ``ssh h2`` logs in as root to a host that is ``serving``, from any other test host.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._aliases = ""
        self._settings = ""
        for name in ("key", "host_key"):
            run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(directory / name)])
        (directory / "known_hosts").write_text(f"server {(directory / 'host_key.pub').read_text()}")
        self._write_users()
        self._write_program()
        self.configure("")

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which ``ssh`` is the real program with this user's configuration."""
        return {"PATH": f"{self.directory / 'bin'}:{os.environ['PATH']}"}

    def configure(self, settings: str) -> None:
        """Put ``settings`` at the top of the user's ``ssh_config``, in place of those of the previous call."""
        self._settings = settings
        defaults = _CLIENT_CONFIG.format(directory=self.directory)
        (self.directory / "config").write_text(f"{settings}\n{self._aliases}{defaults}")

    @contextlib.contextmanager
    def serving(self, host: Host, port: int = 22, settings: str = "") -> Iterator[None]:
        """Run ``sshd`` on ``host`` with additional ``settings``. In its sessions, ``docker`` uses the host's engine."""
        self._aliases += f"Host {host.name}\n    HostName {address(host.number)}\n"
        self.configure(self._settings)
        config, log = (self.directory / f"{host.name}-{port}.{suffix}" for suffix in ("config", "log"))
        environment = " ".join(f"{name}={value}" for name, value in host.agent.docker_environment.items())
        where = {"address": address(host.number), "port": port, "directory": self.directory}
        config.write_text(_SERVER_CONFIG.format(settings=settings, environment=environment, **where))
        prefix = ["unshare", "--mount", "sh", "-c", _WITH_OWN_USERS, "-", str(self.directory / "passwd")]
        with log.open("wb") as output:
            server = host.machine.spawn([*prefix, SSHD, "-D", "-e", "-f", str(config)], output)
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while "Server listening" not in log.read_text():
                assert server.exit_code is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.01)  # polling interval
            yield
        finally:
            server.send(signal.SIGKILL)
            server.wait(START_TIMEOUT_S)

    def _write_users(self) -> None:
        hashed = run(["openssl", "passwd", "-6", PASSWORD]).strip()
        (self.directory / "passwd").write_text(
            f"root:x:0:0::{self.directory}:/bin/sh\n"
            "sshd:x:65532:65534::/run/sshd:/bin/false\n"
            f"{GUEST}:{hashed}:65533:65534::{self.directory}:/bin/sh\n"
        )

    def _write_program(self) -> None:
        program = self.directory / "bin" / "ssh"
        program.parent.mkdir()
        command = shlex.join([str(shutil.which("ssh")), "-F", str(self.directory / "config")])
        program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        program.chmod(0o755)


@contextlib.contextmanager
def ssh_user() -> Iterator[Ssh]:
    """Yield a new user, and remove the user's files afterwards. Skip or fail the test if OpenSSH is missing."""
    require_programs("ssh", "ssh-keygen", "openssl", SSHD)
    with tempfile.TemporaryDirectory(prefix="gary-sshd-") as directory:
        Path(directory).chmod(0o755)  # The server reads the authorized key as the user who logs in.
        yield Ssh(Path(directory))
