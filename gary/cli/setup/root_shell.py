"""Runs commands as root on a host to which ``ssh`` has logged in, with ``sudo`` if the user is not root."""

from __future__ import annotations

import contextlib
import json
import shlex
import subprocess
import threading
from collections.abc import Sequence
from importlib.resources import files
from typing import Any, Final

from gary.cli.connection.ssh.addresses import SshAddress
from gary.cli.connection.ssh.client import LAST_TIMEOUT_S, TIMEOUT_S
from gary.cli.connection.ssh.tunnel import Tunnel
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import ask_password, is_interactive
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.text.shell_commands import shell_command

PASSWORD_ATTEMPTS: Final = 3
LOCK_SILENCE_S: Final = 60
_SSH_FAILED: Final = 255
_LOCKED: Final = 75
_BEGIN: Final = "gary-output-begins"
"""Precedes a script's output, because the user's shell may print something when it starts."""
_ERROR_LINES_MAX: Final = 8
_INPUT: Final = "gary-input-begins"
_SKIP_PASSWORD: Final = f"""sh -c 'while read -r line; do [ "$line" = {_INPUT} ] && exec "$@"; done; exit 1' sh """
"""``sudo`` reads the password only if it needs one. Otherwise the command would get it as its first line of input."""


class RootShell:
    """Logs in, and may prompt for passwords. Raises ``AgentUnreachable`` or ``CommandError``. Call ``close`` after use.

    ``user`` is the account on the host, and ``ssh_ip`` the host's own address at which the connection arrived.
    """

    def __init__(self, address: SshAddress, timeout_s: int = LAST_TIMEOUT_S) -> None:
        self.address = address
        self._sudo, self._password = "", b""
        self._closed = threading.Event()
        self._tunnel = Tunnel(address, timeout_s, may_prompt=True)
        try:
            uid, self.user, self.ssh_ip, *_ = self.run("login").split("\n")
            if uid != "0":
                self._use_sudo()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._closed.set()
        self._tunnel.close()

    def lock(self, path: str) -> bool:
        """Lock a file on the host until this connection ends or falls silent. Return false if another one has it."""
        script = f"echo {_BEGIN}; while timeout {LOCK_SILENCE_S} sh -c 'read line'; do :; done"
        process = self.start(shlex.join(("flock", "-n", "-E", str(_LOCKED), path, "sh", "-c", script)))
        stdin, stdout = process.stdin, process.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.flush()
        if not any(_BEGIN.encode() in line for line in stdout):
            errors = process.communicate()[1].decode(errors="replace")
            if process.returncode != _LOCKED:
                raise self._failure(f"lock {path}", errors.splitlines())
            return False

        def keep_alive() -> None:
            with contextlib.suppress(BrokenPipeError), process:  # The host may reboot.
                while not self._closed.wait(LOCK_SILENCE_S / 6):
                    stdin.write(b"\n")
                    stdin.flush()

        threading.Thread(target=keep_alive, daemon=True).start()
        return True

    def log_in_again(self) -> None:
        """Replace a lost connection. ``ssh`` may prompt again, but the password for ``sudo`` is kept."""
        self._tunnel.close()
        self._tunnel = Tunnel(self.address, TIMEOUT_S, may_prompt=True)

    def require_new_login(self) -> None:
        """Keep later commands from using a login that lacks the groups which the user has joined since."""
        self._tunnel.stop_sharing()

    def start(self, command: str) -> subprocess.Popen[bytes]:
        """Start a command line that every login shell understands. Its three streams are pipes."""
        process = self._tunnel.start(self._sudo + command)
        assert process.stdin is not None
        process.stdin.write(self._password)
        return process

    def run(self, function: str, *arguments: object) -> str:
        """Call a function of ``host.sh`` and return its output. The arguments never appear in a command line."""
        library = files(__package__).joinpath("host.sh").read_text()
        call = shlex.join((function, *map(str, arguments)))
        output = self._finish("sh", f"{library}\n{{ echo {_BEGIN}; {call}; }} </dev/null\n".encode(), function)
        return output.partition(f"{_BEGIN}\n")[2]

    def gary(self, *arguments: str, secret: str = "") -> Any:
        """Run ``gary`` with ``secret`` as its input, and return the last line of its JSON output."""
        lines = self.run("run_gary", secret, *arguments).splitlines()
        try:
            answer = json.loads(lines[-1])
        except (IndexError, ValueError) as error:
            raise self._failure(f"run {shell_command('gary {}', arguments[0])}", lines) from error
        if (reported := error_in(answer)) is not None:
            raise CommandError(reported.code, f"{self.address.name}: {reported.message}", reported.hint)
        return answer

    def upload(self, content: bytes, path: str) -> None:
        self._finish(shlex.join(("sh", "-c", f"cat > {shlex.quote(path)}")), content, "upload a file")

    def _use_sudo(self) -> None:
        self._sudo = "sudo -n "
        if (refusal := self._sudo_refusal()) and is_interactive() and self._has_sudo():
            self._sudo = 'sudo -k -S -p "" '
            for _ in range(PASSWORD_ATTEMPTS):
                password = ask_password(f"[sudo] password for {self.user} on {self.address.name}: ")
                self._password = password.encode(errors="surrogateescape") + b"\n"
                if not (refusal := self._sudo_refusal()):
                    self._sudo, self._password = self._sudo + _SKIP_PASSWORD, self._password + f"{_INPUT}\n".encode()
                    break
        if refusal:
            hint = "log in as root or as a user who may use sudo; Gary asks for sudo's password only at a terminal"
            raise CommandError(ErrorCode.REFUSED, f"cannot become root on {self.address.name}: {refusal}", hint)

    def _has_sudo(self) -> bool:
        return self._tunnel.run_script("command -v sudo").endswith("/sudo\n")

    def _sudo_refusal(self) -> str:
        process = self.start("true")
        errors = process.communicate()[1].decode(errors="replace").strip()
        return (errors.rpartition("\n")[2] or "sudo failed") if process.returncode else ""

    def _finish(self, command: str, content: bytes, action: str) -> str:
        process = self.start(command)
        output, errors = (stream.decode(errors="replace") for stream in process.communicate(content))
        if process.returncode == _SSH_FAILED:
            raise AgentUnreachable(
                f"lost the connection to {self.address.written}", "run the command again to continue"
            )
        if process.returncode:
            # The forced command of a cloud image prints the user to log in as, and runs nothing.
            lines = errors.splitlines() or (output.splitlines() if _BEGIN not in output else ())
            raise self._failure(action.replace("_", " "), lines)
        return output

    def _failure(self, action: str, lines: Sequence[str]) -> CommandError:
        cause = "; ".join([line.strip() for line in lines if line.strip()][-_ERROR_LINES_MAX:]) or "it gave no reason"
        hint = "correct that, and run the command again to continue"
        return CommandError(ErrorCode.UNAVAILABLE, f"cannot {action} on {self.address.name}: {cause}", hint)
