"""Checks that each alternative spelling that Swarm accepts under ``deploy`` equals its plain form."""

from __future__ import annotations

import os
import subprocess

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import load, values
from tests.engines.dockers import CURRENT
from tests.gary.compose.test_as_people_write import with_warnings
from tests.gary.compose.test_errors import HERE, errors_of


def _each(template: str, plain: str, *spellings: str) -> list[tuple[str, str]]:
    return [(template % spelling, template % plain) for spelling in spellings]


READ_BY_THE_CLIENT = [
    *_each("replicas: %s", "10", "+10", "10.0", "1e1", "1_0", "0xA", "0o12", "012", "0b1010", "'${UNSET:-10}'"),
    *_each("replicas: %s", "8", "08", "'${UNSET:-08}'"),
    *_each("update_config: {parallelism: %s}", "2", "2.0", "0x2"),
    *_each("restart_policy: {max_attempts: %s}", "1000", "1_000", "1e3"),
    *_each("placement: {max_replicas_per_node: %s}", "1", "1.0", "01"),
    *_each("update_config: {max_failure_ratio: %s}", "0.5", ".5", "+0.5", "00.50", "5e-1", "'${UNSET:-5E-1}'"),
    *_each("rollback_config: {max_failure_ratio: %s}", "1", "1.", "0x1"),
    *_each("update_config: {delay: %s}", "90s", "+90s", "1.5m", "30s1m", "90000ms", "0h1m30.s"),
    *_each("update_config: {monitor: %s}", "1us", "1\N{MICRO SIGN}s", "1\N{GREEK SMALL LETTER MU}s", "1000ns"),
    *_each("restart_policy: {window: %s}", "0s", "'0'", "'+0'", "'-0'", "-0s"),
    *_each("resources: {limits: {memory: %s}}", "1g", "1G", "1 GB", "1GiB", "+1g", "1.g", "1_024m", "1.024e3m"),
    *_each("resources: {reservations: {memory: %s}}", "16m", "'16777216'", "16777216B", "0x1p4m"),
    *_each("labels: %s", "{a: '1', b: ''}", "[a=1, b]", "[a=1, b=]", "{a: 1, b: null}"),
    ("labels: [], placement: {constraints: [], preferences: []}, resources: {}", ""),
    ("resources: {reservations: {generic_resources: []}}", "resources: {reservations: {}}"),
    ("mode: '', endpoint_mode: '${UNSET:-}'", ""),
    ("restart_policy: {condition: ''}", "restart_policy: {}"),
    (
        "update_config: {failure_action: ''}, rollback_config: {failure_action: ''}",
        "update_config: {}, rollback_config: {}",
    ),
    (
        "resources: {limits: {cpus: ''}, reservations: {cpus: '${UNSET:-}'}}",
        "resources: {limits: {}, reservations: {}}",
    ),
]
"""Pairs for which ``docker stack config`` prints the same output."""

READ_WHEN_DEPLOYED = [
    *_each("endpoint_mode: %s", "dnsrr", "DNSRR", "DnsRR"),
    *_each("resources: {limits: {cpus: '%s'}}", "0.5", ".5", "+0.5", "5e-1", "1/2", "0.5000000000", "0x1p-1"),
    *_each("resources: {limits: {pids: %s}}", "0", "-1", "-5"),
    *_each("update_config: {parallelism: %s}", "10000", "99999"),
    *_each("placement: {max_replicas_per_node: %s}", "10000", "99999"),
    *_each("restart_policy: {max_attempts: %s}", "2147483648", "99999999999"),
    *_each("rollback_config: {failure_action: %s}", "pause", "rollback"),
    *_each(
        "placement: {constraints: ['%s']}",
        "node.labels.Zone == a b",
        "Node.Labels.Zone==a b",
        " node.labels.Zone ==a b ",
    ),
    *_each("placement: {constraints: ['%s']}", "node.hostname != a", "node.Hostname!=a", "NODE.HOSTNAME\t!= a"),
    *_each("placement: {constraints: ['%s']}", "node.role == manager", "Node.Role==Manager"),
    *_each("placement: {constraints: ['%s']}", "node.platform.os == linux", "node.platform.OS == linux"),
    *_each("placement: {preferences: [%s]}", "{spread: engine.labels.Rack}", "{spread: Engine.Labels.Rack}"),
    *_each("placement: {preferences: [%s]}", "", "{}", "{spread: ''}", "{spread: zone}"),
    *_each("labels: [%s]", "a=1", "a=1, '${UNSET:-}'"),
    ("mode: global, placement: {max_replicas_per_node: 1}", "mode: global"),
]
"""Pairs that the Docker CLI loads unchanged. They are interpreted later, on conversion to a service or by the manager.
"""


def _file(*deploys: str) -> str:
    return "services:" + "".join(f"\n  s{n}: {{image: x, deploy: {{{deploy}}}}}" for n, deploy in enumerate(deploys))


@pytest.mark.parametrize(("spelling", "plain"), READ_BY_THE_CLIENT + READ_WHEN_DEPLOYED)
def test_a_swarm_spelling_equals_its_plain_form(spelling: str, plain: str) -> None:
    assert load(HERE, {}, text=_file(spelling)) == load(HERE, {}, text=_file(plain))


@pytest.mark.engine
def test_docker_reads_these_spellings_in_the_same_way() -> None:
    def printed(deploys: list[str]) -> list[object]:
        command, environment = ["docker", "stack", "config", "-c", "-"], {**os.environ, **CURRENT.environment}
        done = subprocess.run(
            command, input=_file(*deploys), env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        services = yaml.safe_load(done.stdout)["services"]
        return [services[f"s{n}"] for n in range(len(deploys))]

    assert printed([spelling for spelling, _ in READ_BY_THE_CLIENT]) == printed(
        [plain for _, plain in READ_BY_THE_CLIENT]
    )
    assert printed([spelling for spelling, _ in READ_WHEN_DEPLOYED])


@pytest.mark.parametrize(
    "deploy", ["placement: {preferences: [{spread: zone}]}", "mode: global, placement: {max_replicas_per_node: 2}"]
)
def test_a_setting_that_swarm_ignores_causes_a_warning(deploy: str) -> None:
    _, (warning,) = with_warnings(_file(deploy))
    assert "is ignored" in warning.reason


@pytest.mark.parametrize(
    "deploy",
    [
        *(f"replicas: {count}" for count in ("1.5", "-1", "1e9", "''", "null", "[1]")),
        *(f"resources: {{limits: {{cpus: {cpus}}}}}" for cpus in ("1/0", "-1", "1e-12", "nan", "1e999")),
        *(f"resources: {{limits: {{memory: {size}}}}}" for size in ("-1g", "1/2g", "g", "1e99")),
        *(f"update_config: {{delay: {delay}}}" for delay in ("-1s", "+", "10", "1d")),
    ],
)
def test_a_number_that_swarm_refuses_is_one_error(deploy: str) -> None:
    assert len(errors_of(_file(deploy))) == 1


@given(st.text("0123456789_+-./eExXpPbo ", max_size=12))
def test_any_string_parses_to_a_number_or_none(text: str) -> None:
    number = values.number(text)
    assert number is None or number.denominator > 0
