"""How ``gary setup`` chooses and writes a host's policy, and how it passes a password to ``sudo``."""

import os
import subprocess
import tomllib
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.setup import root_shell
from gary.cli.setup.facts import HostFacts
from gary.cli.setup.policy import policies, refusals
from gary.cli.setup.settings_file import with_settings
from gary.core.host.host_policy import Policy
from gary.spec import Backup, Mount, MountType, Port, to_json
from gary.spec.repositories import secret_file
from tests.gary.cli.setup.test_setup_plan import running
from tests.simulations.support import app, cluster_of

STRICT = Policy(("all",), ("/srv",))
WRITTEN = """# The hosts' media.
bind_dirs = [
  "/a",  # first ]
  "/b",
]
name = "node-1"

[labels]
bind_dirs = "not the setting"
"""


def test_a_new_host_gets_the_policy_that_all_members_share():
    wider = Policy(("all",), ("/srv", "/media"))
    members = [running(name, peers="x", is_chosen=False, policy=own) for name, own in (("a", STRICT), ("b", wider))]
    assert policies([*members, HostFacts("new")], Policy()) == {"new": STRICT}
    assert policies([*members, running("c", peers="x"), HostFacts("new")], Policy()) == {}


def test_a_wanted_policy_is_added_to_what_each_chosen_host_has():
    hosts = [running("a", peers="x", policy=Policy(("devices",), ("/media",))), running("b", peers="x", policy=STRICT)]
    assert policies(hosts, STRICT) == {"a": Policy(("devices", "all"), ("/media", "/srv"))}


@given(st.lists(st.text(st.characters(exclude_categories=("Cs", "Cc")))), st.sampled_from(["\n", "\r\n"]))
def test_a_changed_setting_leaves_the_rest_of_the_file_as_it_is(directories, newline):
    changed = with_settings(WRITTEN.replace("\n", newline), {"bind_dirs": directories})
    assert tomllib.loads(changed) == tomllib.loads(WRITTEN) | {"bind_dirs": directories}
    assert "# The hosts' media." in changed


def test_the_services_and_backups_that_a_policy_would_refuse_are_listed():
    cluster = cluster_of(1, 1)
    cluster.hosts[0].subnets = ("192.0.2.0/24",)
    cluster.restart(cluster.hosts[0])
    cluster.run(5.0)
    mounts = (Mount(MountType.BIND, "/srv/a", "/a"), Mount(MountType.BIND, "/media", "/b"))
    spec = app(1, mounts=mounts, ports=(Port(80, host=80),), floating_addresses=("192.0.2.9",))
    backup = Backup("/backups", secret_file("backup", value=b"RESTIC_PASSWORD=x\n"))
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(replace(spec, backup=backup))})
    answer = cluster.answer(cluster.hosts[0], "doctor")
    assert list(refusals(STRICT, answer["host_access"])) == [
        "shop/web: it uses address:192.0.2.9; it mounts /media; it uses image:img",
        "the backups of shop: it mounts /backups",
    ]
    allowing = Policy(("all",), ("/srv/", "/media", "/backups"), (), ("address:192.0.2.9", "image:img"))
    assert not list(refusals(allowing, answer["host_access"]))
    assert any("become root on n0" in finding["what"] for finding in answer["findings"])


@pytest.mark.parametrize("asks", [True, False])
def test_the_password_reaches_no_command_whether_or_not_sudo_reads_it(tmp_path, monkeypatch, asks):
    (sudo := tmp_path / "sudo").write_text(
        f'#!/bin/sh\n[ "$1" != -n ] || exit 1\nshift 4\n{"read -r password" * asks}\nexec "$@"\n'
    )
    sudo.chmod(0o755)

    class LocalTunnel:
        def __init__(self, *_, **__):
            pass

        def start(self, command):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            return subprocess.Popen(["sh", "-c", command], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, **pipes)

    monkeypatch.setattr(root_shell, "Tunnel", LocalTunnel)
    monkeypatch.setattr(root_shell, "is_interactive", lambda: True)
    monkeypatch.setattr(root_shell, "ask_password", lambda prompt: f"touch {tmp_path}/ran")
    monkeypatch.setattr(root_shell.RootShell, "_has_sudo", lambda self: True)
    shell = root_shell.RootShell(type("Address", (), {"name": "node-1"}))
    if os.geteuid() == 0:
        shell._use_sudo()
    shell.run("login")
    shell.upload(b"content\n", f"{tmp_path}/upload")
    assert ((tmp_path / "ran").exists(), (tmp_path / "upload").read_text()) == (False, "content\n")
