"""What ``gary setup`` meets on a new cloud server: a busy apt, and a login that only names another user."""

import fcntl
import shutil
import subprocess
from importlib.resources import files

import pytest

from gary.cli.setup import root_shell
from gary.model.errors import CommandError


@pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt")
def test_an_update_waits_for_the_lock_of_the_package_lists(tmp_path):
    """The real apt works in an empty root directory. In place of ``sleep``, the script waits for the test."""
    for name in ("var/lib/apt/lists/partial", "var/cache/apt/archives/partial", "var/lib/dpkg", "etc/apt"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "var/lib/dpkg/status").touch()
    (tmp_path / "etc/apt/sources.list").touch()
    (tmp_path / "apt.conf").write_text(f'Dir "{tmp_path}";')
    library = files("gary.cli.setup").joinpath("host.sh").read_text()
    script = f"{library}\nlog={tmp_path}/log; exec 3>&1; sleep() {{ echo waits >&3; read -r _; }}; apt_get update"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": {"APT_CONFIG": str(tmp_path / "apt.conf")}}
    with (tmp_path / "var/lib/apt/lists/lock").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        with subprocess.Popen(["/bin/sh", "-c", script], text=True, **pipes) as shell:
            assert shell.stdout.readline() == "waits\n"
            fcntl.lockf(lock, fcntl.LOCK_UN)
            assert (shell.communicate("\n")[0], shell.returncode) == ("", 0)


def test_the_request_to_log_in_as_another_user_is_shown(monkeypatch):
    class ForcedCommand:
        def __init__(self, *_, **__):
            pass

        def start(self, command):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            return subprocess.Popen(["sh", "-c", "echo Please login as the user ubuntu; echo; exit 142"], **pipes)

        def close(self):
            pass

    monkeypatch.setattr(root_shell, "Tunnel", ForcedCommand)
    with pytest.raises(CommandError, match="node-1: Please login as the user ubuntu"):
        root_shell.RootShell(type("Address", (), {"name": "node-1"}))
