"""What ``gary setup`` says, and what it asks the hosts to do before their agents start."""

import json
import threading
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from gary.cli.app import app
from gary.cli.setup import host_package, session, setting_up
from gary.cli.setup.progress import Steps
from gary.config import resolve
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from tests.gary.cli.setup.test_setup_plan import BARE
from tests.gary.real_agents import RealAgent

VPN = "udp UNCONN 0 0 0.0.0.0:51820 0.0.0.0:*\nudp UNCONN 0 0 [::]:51821 [::]:*\ntcp LISTEN 0 9 *:51822 *:*"


@pytest.fixture
def set_up(monkeypatch, tmp_path):
    """Run the command until it installs Gary. ``found`` has the facts in which a host differs from a bare one."""
    calls, found = {}, {}

    class Shell:
        user = "root"

        def __init__(self, address, timeout_s):
            self.address, self.ssh_ip = address, f"192.0.2.{10 + len(calls)}"
            calls[address.name] = {}

        def run(self, function, *arguments):
            calls[self.address.name][function] = arguments
            if function == "prepare_the_upload":
                raise CommandError(ErrorCode.REFUSED, "the test ends here")
            device = {"ifname": "eth0", "addr_info": [{"local": self.ssh_ip, "scope": "global"}]}
            facts = BARE | {"name": self.address.name, "system": "debian 12", "addresses": json.dumps([device])}
            facts |= found.get(self.address.name, {})
            routes = dict.fromkeys(arguments, json.dumps([{"prefsrc": self.ssh_ip}]))
            return "".join(f"{key}\0{value}\0" for key, value in (facts if function == "inspect" else routes).items())

        def close(self):
            pass

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(session, "RootShell", Shell)

    def check_ports(hosts, ips):
        for host in hosts:
            calls[host.name]["check_ports"] = host.facts.ports

    def run(*arguments, **facts):
        found.update(facts)
        output = CliRunner().invoke(app, ["setup", *arguments, "--yes"], catch_exceptions=False).output
        written = {}
        for name in (name for name in calls if "write_the_settings" in calls[name]):
            (file := tmp_path / "gary.toml").write_text(*calls[name]["write_the_settings"])
            written[name] = resolve({"config": str(file)}, {})
        return " ".join(output.split()), calls, written

    monkeypatch.setattr(setting_up, "check_ports", check_ports)
    monkeypatch.setattr(host_package, "own_code", bytes)
    return run


def test_only_the_voter_gets_the_setting_and_no_docker_and_the_plan_mentions_its_secrets(set_up):
    output, calls, written = set_up("a", "b", "--voter", "root@pi")
    assert "pi still stores the applications' documents and secrets" in output
    assert [name for name in calls if "install_docker" in calls[name]] == ["a", "b"]
    assert {name: config.runtime_names for name, config in written.items()} == {"pi": ()}


def test_a_new_host_whose_vpn_has_the_tunnels_port_gets_the_next_free_one(set_up):
    output, calls, written = set_up("a", "b", "node", a={"listening": VPN}, node={"listening": VPN, "state": "gary.db"})
    assert "use UDP port 51822" in output
    assert {name: config.network_port for name, config in written.items()} == {"a": 51822}
    assert [str(own["check_ports"][-1]) for own in calls.values()] == ["UDP 51822", "UDP 51820", "UDP 51820"]


def test_a_port_that_the_user_has_chosen_is_not_replaced(set_up):
    output, _, written = set_up("a", a={"listening": VPN, "settings": "network_port = 51820"})
    assert ("another program uses UDP 51820" in output, written) == (True, {})


@pytest.mark.parametrize(
    "settings",
    [
        'vouch = false\n[labels] # where it is\nzone = "a"\n\n"disk.kind" = "ssd"\n',
        'labels = {zone = "a", "disk.kind" = "ssd"}\nvouch = false',
        'labels.zone = "a"\nlabels."disk.kind" = "ssd"\nvouch = false',
        'vouch = false\nlabels = "zone=a,disk.kind=ssd"',
    ],
)
def test_labels_are_added_to_those_of_a_host_and_one_that_has_them_is_not_changed(set_up, settings):
    has_them = {"settings": '[labels]\nzone = "b"\nroom = \'"ü"\''}
    labels = "--label", "zone=b", "--label", 'room="ü"'
    output, _, written = set_up("a", "b", *labels, a={"settings": settings}, b=has_them)
    assert (output.count("set the label zone=b"), list(written), written["a"].vouch) == (1, ["a"], False)
    assert dict(written["a"].labels) == {"disk.kind": "ssd", "room": '"ü"', "zone": "b"}


def test_an_invalid_label_is_refused_before_any_login(set_up):
    output, calls, _ = set_up("a", "--label", "zone")
    assert ("invalid label 'zone': expected KEY=VALUE" in output, calls) == (True, {})


@pytest.mark.long
def test_new_hosts_join_at_the_same_time_with_one_invitation(tmp_path):
    commands, together = [], threading.Barrier(2, timeout=30.0)

    def host(agent):
        def gary(*arguments, secret=""):
            commands.append(arguments[0])
            if arguments[0] == "join":
                together.wait()
            return json.loads(agent.gary(*arguments, "--json", given=secret).stdout)

        return SimpleNamespace(name=agent.directory.name, shell=SimpleNamespace(gary=gary))

    with ExitStack() as stack:
        agents = [stack.enter_context(RealAgent(tmp_path / name)) for name in "abc"]
        member, *new = map(host, agents)
        setting_up.join_together(new, [member], Steps())
        agents[0].until(lambda: len(agents[0].client.call(ops.NODES)["nodes"]) == 3, "a host has not joined")
    assert commands == ["invite", "join", "join"]
