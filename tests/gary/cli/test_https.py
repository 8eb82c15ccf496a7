"""Where ``gary https`` puts the forwarders, and what ``gary doctor`` says about the proxy of each version."""

import pytest

from gary.cli.commands.https import _compose_file
from gary.compose import load
from gary.core.commands.deploy.global_limit import MEMBERS_MAX
from gary.core.commands.doctor.checks import examine
from gary.core.commands.doctor.facts import HostFacts
from gary.spec import Mode, Service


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
