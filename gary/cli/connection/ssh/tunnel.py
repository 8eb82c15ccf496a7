"""One ``ssh`` process that forwards the sockets of another host into a private directory on this machine.

``ssh`` stays in the command's process group, because only there can it prompt on the terminal. It never reads the
command's stdin. Its log goes to a file, and its stderr is the command's, for banners and the output of proxies.

If the user has a master connection to the host (``ControlMaster``), the forwards are added to it and cancelled
afterwards. Otherwise ``ssh`` logs in. It never becomes the user's master, because it ends with the command.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from gary.cli.connection.ssh.addresses import SshAddress
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import messages_paused
from gary.text.shell_commands import shell_command

PROMPT_TIMEOUT_S: Final = 30
"""The time to connect through a jump host at a terminal, including the time that the user needs for prompts."""
KEEPALIVE_S: Final = 10
"""``ssh`` gives up a host after three such intervals without a response."""
_CONTROL: Final = "control"
_SHORT_RUN_S: Final = 10.0
_EXIT_TIMEOUT_S: Final = 2.0
_POLL_INTERVAL_S: Final = 0.004
_USABLE_PARENT: Final = re.compile(r"/[\w./+-]{,60}", re.ASCII)
"""A socket's path has at most 103 bytes on macOS, and ``ssh`` gives a meaning to characters such as ":" and "%"."""
_LAUNCHER: Final = 'trap "" INT; echo $$; exec ssh "$@" >/dev/null'
_GUARD: Final = """
end() { for child in $(pgrep -P "$1"); do end "$child"; done; kill "$1"; }
read pid && { read ended || end "$pid"; }
directory=$1; shift
[ $# = 0 ] || ssh "$@"
command -p rm -rf -- "$directory"
"""
"""Reads the process ID of ssh, and a second line once ssh has ended. Without that line, the command was killed or the
login interrupted, so the guard ends ssh, and its proxies, which may be waiting at a prompt. Its arguments are the
directory, and those of the ssh command that cancels the forwards in the user's master."""
_OPTIONS: Final = {
    "LogLevel": "INFO",
    "PermitLocalCommand": "no",
    "RemoteCommand": "none",
    "ClearAllForwardings": "no",
    "ExitOnForwardFailure": "no",  # Another session may have the ports that the user's configuration forwards.
    "StreamLocalBindMask": "0177",
    "ControlMaster": "yes",  # On a private path, for ``Tunnel.run_script``.
    "ControlPersist": "no",
}


class Tunnel:
    """A logged-in ``ssh`` process. ``sockets`` maps each path on the host to the local socket that leads to it.

    The constructor returns after the login, or raises ``AgentUnreachable``. ``timeout_s`` limits the time to connect,
    unless the user's configuration has its own limit. The process and the directory end with ``close``, or else with
    this process, even if it is killed.
    """

    def __init__(self, address: SshAddress, timeout_s: int, *, may_prompt: bool) -> None:
        self.address = address
        settings = _settings(address)
        directory = _private_directory()
        self.sockets = {path: directory / f"{index}.sock" for index, path in enumerate(address.sockets)}
        forwards = [f"-L{local}:{path}" for path, local in self.sockets.items()]
        master = _through_master(settings["controlpath"]) if "controlpath" in settings else []
        cancel = [*master, "-O", "cancel", *forwards, *address.arguments] if master else []
        with contextlib.ExitStack() as cleanup:
            guard = _start_guard(directory, cancel)
            cleanup.callback(guard.communicate)
            self._is_shared = bool(master) and _ssh([*master, "-O", "forward", *forwards], address).returncode == 0
            if self._is_shared:
                # This idle client keeps the master from expiring, and exits with it. It must not have the forwards
                # itself: the master of OpenSSH 9.2 crashes when a proxy client leaves after a failed connection.
                self._master = master
                self._process = _start([*master, "-N", "-O", "proxy", *address.arguments], guard, may_prompt=False)
            else:
                self._master = _through_master(str(directory / _CONTROL))
                options = [*_login_options(settings, timeout_s, may_prompt=may_prompt), *forwards]
                self._process = _log_in(address, options, directory, guard, may_prompt=may_prompt)
            cleanup.callback(_stop, self._process, guard)
            self._cleanup = cleanup.pop_all()

    @property
    def is_open(self) -> bool:
        return self._process.poll() is None

    def close(self) -> None:
        self._cleanup.close()

    def start(self, command: str, *, survives_ctrl_c: bool = False) -> subprocess.Popen[bytes]:
        """Start a command line on the host without another login. Its three streams are pipes."""
        pipe = subprocess.PIPE
        ssh = ["ssh", *self._master, "-T", *self.address.arguments, command]
        return subprocess.Popen(ssh, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=survives_ctrl_c)

    def relay(self, path: str) -> Path:
        """Return a local socket that leads to one of ``sockets`` through commands, instead of being forwarded."""
        from gary.cli.connection.ssh.stdio_relay import StdioRelay

        local = self.sockets[path].with_name("relay.sock")
        self._cleanup.callback(StdioRelay(local, path, partial(self.start, survives_ctrl_c=True)).close)
        return local

    def stop_sharing(self) -> None:
        """Make later commands log in again. The user's master connection keeps the sessions that it has."""
        if self._is_shared:
            _ssh([*self._master, "-O", "stop"], self.address)

    def run_script(self, script: str) -> str:
        """Run a shell script on the host without another login, and return its output, which is empty on failure."""
        try:
            return _ssh([*self._master, "-T"], self.address, "sh", script=script).stdout
        except AgentUnreachable:
            return ""


def _private_directory() -> Path:
    parent = tempfile.gettempdir()
    return Path(tempfile.mkdtemp(prefix="gary-", dir=parent if _USABLE_PARENT.fullmatch(parent) else "/tmp"))


def _through_master(control_path: str) -> list[str]:
    """Return the options that use only this master, and omit the user's own forwards, which must not be cancelled."""
    return ["-F", os.devnull, "-S", control_path.replace("%", "%%"), "-oProxyCommand=false"]


def _start_guard(directory: Path, cancel: Sequence[str]) -> subprocess.Popen[str]:
    return subprocess.Popen(
        ["/bin/sh", "-c", _GUARD, "sh", str(directory), *cancel],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,  # It must survive a signal to the command's process group.
    )


def _log_in(
    address: SshAddress, options: Sequence[str], directory: Path, guard: subprocess.Popen[str], *, may_prompt: bool
) -> subprocess.Popen[bytes]:
    """Start ``ssh``, and return it once it has logged in. Prompts have no time limit."""
    control, log = directory / _CONTROL, directory / "log"
    process = _start([*options, "-S", str(control), "-E", str(log), *address.arguments], guard, may_prompt=may_prompt)
    with messages_paused():
        while process.poll() is None:
            if control.exists():  # ssh creates it after the login and the forwards.
                return process
            time.sleep(_POLL_INTERVAL_S)
    _stop(process, guard)
    raise _login_error(
        address, _settings(address), log.read_text(errors="replace") if log.exists() else "", process.returncode
    )


def _start(arguments: Sequence[str], guard: subprocess.Popen[str], *, may_prompt: bool) -> subprocess.Popen[bytes]:
    """Start ``ssh`` with SIGINT ignored and blocked. A jump host's ``ssh`` may install a handler despite the former."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        return subprocess.Popen(
            ["/bin/sh", "-c", _LAUNCHER, "sh", *([] if may_prompt else ["-oBatchMode=yes"]), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=guard.stdin,
            start_new_session=not may_prompt,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _stop(process: subprocess.Popen[bytes], guard: subprocess.Popen[str]) -> None:
    process.terminate()
    try:
        process.wait(_EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:  # It is still trying to send to a host that has died.
        process.kill()
        process.wait()
    assert guard.stdin is not None
    guard.stdin.write("ended\n")


def _settings(address: SshAddress) -> dict[str, str]:
    """Return the settings that the user's configuration gives to the host. Their names are in lower case."""
    # In batch mode, Debian's ssh reports a ServerAliveInterval of 300 s that the user has not set.
    done = _ssh(["-G", "-oBatchMode=no"], address)
    if done.returncode:
        reason = "; ".join(done.stderr.splitlines())
        raise AgentUnreachable(f"cannot connect to {address.written}: {reason}", "correct the configuration of ssh")
    return {name: value for name, _, value in (line.partition(" ") for line in done.stdout.splitlines())}


def _login_options(settings: Mapping[str, str], timeout_s: int, *, may_prompt: bool) -> list[str]:
    """Return the options for a login that only forwards. Time limits are added only where the user has set none."""
    options = dict(_OPTIONS)
    if "forkafterauthentication" in settings:  # Older versions of ssh reject this option.
        options["ForkAfterAuthentication"] = "no"
    if settings.get("connecttimeout", "none") == "none":
        has_proxy = "proxyjump" in settings or "proxycommand" in settings
        options["ConnectTimeout"] = str(PROMPT_TIMEOUT_S if has_proxy and may_prompt and _has_terminal() else timeout_s)
    if settings.get("serveraliveinterval", "0") == "0":
        options["ServerAliveInterval"] = str(KEEPALIVE_S)
    return ["-N", "-T", "-a", "-x", *(f"-o{name}={value}" for name, value in options.items())]


def _has_terminal() -> bool:
    try:
        Path("/dev/tty").open("rb").close()
    except OSError:
        return False
    return True


def _ssh(
    options: Sequence[str], address: SshAddress, *command: str, script: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run an ``ssh`` command that needs no login."""
    try:
        return subprocess.run(
            ["ssh", *options, *address.arguments, *command],
            input=script,
            capture_output=True,
            errors="replace",
            timeout=_SHORT_RUN_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        message = f"cannot connect to {address.written}: ssh did not respond within {_SHORT_RUN_S:g} s"
        raise AgentUnreachable(message, _try_ssh(address)) from error
    except OSError as error:
        message = f"cannot connect to {address.written}: cannot run ssh: {error.strerror}"
        raise AgentUnreachable(message, "install the OpenSSH client (Debian: apt install openssh-client)") from error


def _login_error(address: SshAddress, settings: Mapping[str, str], log: str, exit_code: int) -> AgentUnreachable:
    """Return the error for an ``ssh`` that has exited. Only its text tells the causes apart."""
    lines = [line.strip() for line in log.splitlines() if line.strip()] or [f"ssh exited with code {exit_code}"]
    reason, fix = lines[-1].removeprefix("ssh: "), "check the address, and that the host is up and runs sshd"
    if "Permission denied (" in log or "Too many authentication failures" in log:
        fix = "check the user name, and add your SSH key to that user's authorized_keys (ssh-copy-id does that)"
    elif "REMOTE HOST IDENTIFICATION HAS CHANGED" in log:
        forget = _command_to_forget_key(settings)
        reason, fix = "the host's SSH key has changed", f"only if you have reinstalled the host, run '{forget}'"
    elif "Host key verification failed" in log:
        fix = "add the host's SSH key to known_hosts, for example by logging in once"
    return AgentUnreachable(f"cannot connect to {address.written}: {reason}", f"{fix}; {_try_ssh(address)}")


def _command_to_forget_key(settings: Mapping[str, str]) -> str:
    host, port = settings.get("hostname", ""), settings.get("port", "22")
    name = settings.get("hostkeyalias") or (host if port == "22" else f"[{host}]:{port}")
    file = Path(settings.get("userknownhostsfile", "~/.ssh/known_hosts").partition(" ")[0]).expanduser()
    return shell_command("ssh-keygen -f {} -R {}", file, name)


def _try_ssh(address: SshAddress) -> str:
    port, destination = {"-p": address.port}, address.arguments[-1]
    return f"this must work: {shell_command('ssh {} {} true', port, destination)}"
