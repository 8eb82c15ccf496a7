"""The simulation driver: a seed determines the trace, and the cluster converges after runs with all kinds of faults."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import get_args

import pytest

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document_sync import COMPARE_S
from gary.core.io.effects import Effect, Observe, SetAlarm
from gossip import CancelTimer, Lane, Send, SetTimer
from simulations.host import Host
from simulations.run import Run
from simulations.scenarios.model import Deployments, Hosts, RandomFaults, Scenario
from tests.engines.requirement import require_c_compiler
from tests.simulations.support import app, cluster_of, settled


def trace_in_a_process(hash_seed: str, *arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "simulations", *arguments, "--json"],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return str(json.loads(done.stdout)["trace"])


def test_an_idle_agent_without_deployments_only_probes_peers_and_observes_its_engine() -> None:
    cluster = settled(cluster_of(8, 1), app(2))
    cluster.run(30.0)
    effects: dict[str, set[object]] = {host.name: set() for host in cluster.hosts}

    def record(host: Host, effect: Effect) -> None:
        effects[host.name].add(effect.alarm.kind if isinstance(effect, SetAlarm) else type(effect))

    for kind in get_args(Effect):
        cluster.driver.watch(kind, record)
    cluster.run(120.0)
    idle = [host for host in cluster.hosts if host.agent is not None and not host.agent.deployments]
    assert idle
    for host in idle:
        assert effects[host.name] == {Send, SetTimer, CancelTimer, Observe, "observe"}


@pytest.mark.long
def test_an_idle_member_compares_its_document_and_reevaluates_it_once_a_minute(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = settled(cluster_of(3, 1), app(2))
    cluster.run(30.0)
    evaluations: list[float] = []
    evaluate = Deployment.evaluate

    def record_evaluation(deployment: Deployment, now: float, **options: bool) -> None:
        evaluations.append(now)
        evaluate(deployment, now, **options)

    monkeypatch.setattr(Deployment, "evaluate", record_evaluation)
    compared: list[str] = []

    def record(host: Host, effect: Effect) -> None:
        if isinstance(effect, Send) and effect.lane is Lane.BULK:
            compared.append(host.name)

    cluster.driver.watch(Send, record)
    cluster.run(300.0)
    holding = [host for host in cluster.hosts if host.agent is not None and host.agent.deployments]
    assert holding
    assert len(evaluations) == 5 * len(holding)
    assert all(compared.count(host.name) >= 300.0 / (1.25 * COMPARE_S) - 1 for host in holding)


@pytest.mark.long
def test_no_stale_timer_fires_and_no_expired_timer_is_kept() -> None:
    cluster = settled(cluster_of(8, 1), app(4))
    cluster.kill(cluster.hosts[3])
    cluster.run(15.0)
    cluster.start(cluster.hosts[3])
    cluster.run(60.0)
    for host in cluster.live():
        assert host.agent is not None
        assert host.agent.swim.counters().get("timers_stale", 0) == 0
        assert len(host.timers) <= 4


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [("--for", "40s", "--faults"), pytest.param(("rolling-restart",), marks=pytest.mark.soak)]
)
def test_equal_seeds_give_equal_traces_whatever_the_hash_seed(options: tuple[str, ...]) -> None:
    options = (*options, "--nodes", "7", "--deployments", "2", "--seed")
    first = trace_in_a_process("1", *options, "5")
    assert first == trace_in_a_process("4711", *options, "5")
    assert first != trace_in_a_process("1", *options, "6")


@pytest.mark.long
def test_a_home_that_loses_its_voters_gives_equal_traces_whatever_the_hash_seed(tmp_path: Path) -> None:
    (file := tmp_path / "home-isolated.toml").write_text("""
        for = "35s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [{ kind = "isolation", at = "15s", lasts = "15s", where = { running = "app" } }]
        expect = { whole-within = "120s" }
    """)
    assert len({trace_in_a_process(hash_seed, str(file), "--seed", "1") for hash_seed in "123"}) == 1


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [
        ("--for", "60s", "--faults", "--deployments", "3"),
        pytest.param(("rolling-restart", "--deployments", "3"), marks=pytest.mark.soak),
        pytest.param(("registry-loss",), marks=pytest.mark.soak),
    ],
)
def test_the_compiled_form_gives_the_same_trace(options: tuple[str, ...]) -> None:
    require_c_compiler()
    options = (*options, "--nodes", "12", "--seed", "9")
    assert trace_in_a_process("1", *options, "--compiled") == trace_in_a_process("4711", *options)


@pytest.mark.long
def test_the_cluster_survives_all_kinds_of_faults_and_then_converges() -> None:
    scenario = Scenario(
        name="random faults",
        for_s=90.0,
        hosts=(Hosts(12),),
        deployments=(Deployments(count=3, within_s=3.0),),
        chance=RandomFaults(for_s=75.0, from_s=10.0, lasts_s=(1.0, 15.0)),
    )
    run = Run(scenario)
    for _ in run.steps():
        pass
    result = run.report()
    assert len(result.happenings) > 10
    assert [finding.said for finding in result.findings] == []


@pytest.mark.long
@pytest.mark.soak
def test_a_hundred_hosts_survive_random_faults() -> None:
    scenario = Scenario(
        name="random faults",
        seed=7,
        for_s=60.0,
        hosts=(Hosts(100),),
        deployments=(Deployments(count=10, within_s=3.0),),
        chance=RandomFaults(for_s=45.0, from_s=10.0),
    )
    run = Run(scenario)
    for _ in run.steps():
        pass
    assert [finding.said for finding in run.report().findings] == []
