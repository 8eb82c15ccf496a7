"""Where ``gary https`` puts the forwarders, and what ``gary doctor`` says about the proxy of each version."""

import pytest

from gary.cli.networks.https import _compose_file
from gary.compose import load
from gary.core.commands.deploy.global_limit import MEMBERS_MAX
from gary.core.commands.doctor.checks import examine
from gary.core.commands.doctor.facts import HostFacts
from gary.spec import Mode, Service
from tests.gary.cli.support import DEPLOYED, a_status, gary


def services(address=None, nodes=3):
    return load(None, {}, text=_compose_file(address, nodes), warn=pytest.fail).services


def test_a_cluster_that_is_too_large_for_a_global_service_gets_64_forwarders():
    assert services(nodes=MEMBERS_MAX)[0].mode is Mode.GLOBAL
    assert services(nodes=MEMBERS_MAX + 1)[0].replicas == 64


def test_doctor_reports_only_the_old_proxy_and_its_command_keeps_the_address():
    entrypoint = ("sh", "-c", 'while sleep "${RETRY_S:-900}"; do')
    old = Service("traefik", "traefik", entrypoint=entrypoint, floating_addresses=("192.168.1.50",))
    (finding,) = examine(HostFacts(proxies=(("edge", old), ("edge", services()[1]))))
    assert finding.remedy.endswith(": gary https --address 192.168.1.50")


def test_without_a_terminal_the_proxy_gives_up_its_address_only_with_yes(agent, commands, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    status = a_status("whole", addresses=[{"address": "192.168.1.50"}])
    network = {"name": "proxy", "key": "0" * 32, "services": [], "has_proxy": True, "domains": {}}
    commands.answers = {"nodes": {"nodes": []}, "status": status, "network": network, "deploy": DEPLOYED}
    result = gary(agent, "https", "--json")
    assert (result.exit_code, [op for op, _ in commands.given]) == (5, ["nodes", "status"])
    assert "https --address 192.168.1.50; to change it, add --yes" in result.output
    assert "will stop serving at 192.168.1.50" in gary(agent, "https", "--json", "--yes").stderr
    assert "deploy" in dict(commands.given)
