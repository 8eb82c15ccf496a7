"""A machine outside the cluster, from which a user runs ``gary`` with their own ssh key and configuration."""

import contextlib
import json
import os
import pty
import select
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tests.engines.namespaces import address, workspace
from tests.installing.debian import COMMAND_TIMEOUT_S, run, write_files


class Laptop:
    def __init__(self, machine, home):
        self.machine = machine
        self.home = home
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "key")
        self.public_key = (home / "key.pub").read_text()
        # ssh finds its configuration through the user database, not through HOME.
        write_files(home, {"bin/ssh": f'#!/bin/sh\nexec {shutil.which("ssh")} -F {home}/ssh_config "$@"\n'}, 0o755)

    def configure_ssh(self, names, more=""):
        hosts = "".join(f"Host {name}\n HostName {ip}\n" for name, ip in names.items())
        common = (
            f"IdentityFile {self.home}/key\nUserKnownHostsFile {self.home}/known\nStrictHostKeyChecking accept-new\n"
        )
        (self.home / "ssh_config").write_text(f"{common}{more}\n{hosts}")

    def _command(self, script):
        path = f"PATH={self.home}/bin:{Path(sys.executable).parent}:/usr/bin:/bin"
        variables = (path, f"HOME={self.home}", "LANG=C.UTF-8", "TERM=xterm", "COLUMNS=120")
        return self.machine.entering(["env", "-i", f"--chdir={self.home}", *variables, "sh", "-ec", script])

    def run(self, script, exit_code=0):
        """Run ``script`` without a terminal, check its exit code, and return all its output."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self._command(script), **streams, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
        assert done.returncode == exit_code, f"{script}: {done.returncode}: {done.stdout}"
        return done.stdout

    def gary(self, arguments):
        return json.loads(self.run(f"gary {arguments} --json 2> stderr || ! cat stderr"))

    def answering(self, script, answers, exit_code=0):
        """Run ``script`` at a terminal, and answer each prompt in turn. Return the lines that stay on the screen."""
        ours, theirs = pty.openpty()
        command = self._command(f"exec setsid --ctty --wait sh -ec {shlex.quote(script)}")
        output, pending = b"", list(answers.items())
        with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as process:
            os.close(theirs)
            with contextlib.suppress(OSError):  # The terminal is closed.
                while select.select([ours], [], [], COMMAND_TIMEOUT_S)[0]:
                    output += os.read(ours, 65536)
                    if pending and pending[0][0].encode() in output:
                        os.write(ours, pending.pop(0)[1].encode() + b"\n")
            os.close(ours)
        lines = (line.rstrip("\r").rpartition("\x1b[2K")[2] for line in output.decode().split("\n"))
        screen = "\n".join(line for line in lines if "0:0" not in line)
        assert (process.returncode, pending) == (exit_code, []), screen
        return screen


@contextlib.contextmanager
def laptop_for(hosts, machine):
    """Yield a laptop on ``machine`` that can log in to ``hosts`` as root."""
    with workspace() as home:
        laptop = Laptop(machine, home)
        laptop.configure_ssh({host.name: address(host.number) for host in hosts})
        for host in hosts:
            host.write(".ssh/authorized_keys", laptop.public_key)
        yield laptop
