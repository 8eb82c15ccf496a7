"""What ``gary setup --voter`` says, and what it asks the hosts to do before their agents start."""

import json

from typer.testing import CliRunner

from gary.cli.app import app
from gary.cli.setup import session, setting_up
from gary.config import resolve
from gary.model.errors import CommandError, ErrorCode
from tests.gary.cli.setup.test_setup_plan import BARE


def test_only_the_voter_gets_the_setting_and_no_docker_and_the_plan_mentions_its_secrets(monkeypatch, tmp_path):
    calls = {}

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
            routes = dict.fromkeys(arguments, json.dumps([{"prefsrc": self.ssh_ip}]))
            return "".join(f"{key}\0{value}\0" for key, value in (facts if function == "inspect" else routes).items())

        def close(self):
            pass

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(session, "RootShell", Shell)
    monkeypatch.setattr(setting_up, "check_ports", lambda hosts, ips: None)
    monkeypatch.setattr(setting_up, "own_code", bytes)
    output = CliRunner().invoke(app, ["setup", "a", "b", "--voter", "root@pi", "--yes"], catch_exceptions=False).output
    assert "pi still stores the applications' documents and secrets" in output
    assert [name for name in calls if "install_docker" in calls[name]] == ["a", "b"]
    assert [name for name in calls if "write_the_settings" in calls[name]] == ["pi"]
    (file := tmp_path / "gary.toml").write_text(*calls["pi"]["write_the_settings"])
    assert resolve({"config": str(file)}, {}).runtime_names == ()
