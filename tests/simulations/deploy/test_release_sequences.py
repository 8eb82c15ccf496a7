"""The sequences of ``tests/release_sequences.py`` in the simulator. ``GARY_TEST_SEEDS=3,14`` runs other seeds."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest

from gary.cli.deploy import deploy_wait
from gary.core.io.effects import StartContainer
from gary.runtime.base import Container, ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import Origin, Pin, Variant
from simulations.cluster import Cluster
from simulations.host import Host
from tests.release_sequences import Case, Fault, Kind, Release, Start, Trial, generate
from tests.simulations.simulated_cli import run_gary

CI_SEEDS = (1, 2, 3, 31)
"""In the last one, a server turns unhealthy again and again, each time after it has recovered."""
SOAK_SEEDS = range(1000)
BATCH_SIZE = 25
REQUEST_EVERY_S = 0.25


class SimulatedWorld:
    """An image is named ``SERVICE:VERSION``. The client's request succeeds if the ingress port leads to a server."""

    slack_s = 1.0
    pause_s = 0.0
    watches = (StartContainer,)

    def __init__(self, case: Case, directory: Path) -> None:
        self._case, self._file = case, directory / "compose.yaml"
        self._faults: dict[str, Fault] = {}
        self._starts: list[Start] = []
        self._responses: list[tuple[float, int]] = []
        self.cluster = Cluster(2 if case.seed % 3 else 3, case.seed, has_private_networks=True)
        self.cluster.form()
        self.cluster.watch(self)
        self._host = self.cluster.hosts[case.seed % 2]
        self.cluster.answer(self._host, "add_receiver", {"url": "https://hooks.test/releases"})
        self._request()

    def now(self) -> float:
        return self.cluster.clock.now

    def sleep(self, seconds: float) -> None:
        self.cluster.run(seconds)

    def deploy(self, release: Release) -> tuple[int, str]:
        self._file.write_text(json.dumps(self._case.file(release, self._program)))
        return run_gary(self.cluster, self._host, "deploy", str(self._file))

    def roll_back(self) -> tuple[int, str]:
        return run_gary(self.cluster, self._host, "rollback", self._case.name)

    def ask(self, operation: str):
        return self.cluster.answer(self._host, operation, {"app": self._case.name})

    def starts(self) -> list[Start]:
        return self._starts

    def running(self) -> Counter[tuple[str, int]]:
        images = (host.data.requests[each.id].service.image.partition(":") for host, each in self._containers())
        return Counter((name, int(version)) for name, _, version in images)

    def responses(self) -> list[tuple[float, int]]:
        return self._responses

    def messages(self) -> list[tuple[str, str]]:
        return [(each.message.title, each.message.body) for each in self.cluster.receivers.received if each.message]

    def performs(self, cluster: Cluster, host: Host, effect: StartContainer) -> None:
        labels = effect.request.labels
        self._starts.append(Start(self.now(), labels.slot, labels.fingerprint))

    def wrote(self, cluster: Cluster, host: Host, writes: object) -> None:
        pass

    def _program(self, service: str, version: int, fault: Fault | None) -> dict[str, str]:
        image, digest = f"{service}:{version}", f"sha256:{f'{service}{version}'.encode().hex():0>64}"
        self.cluster.registry.push(image, Pin(Origin.PUBLIC, (Variant("linux/amd64", digest, 1000),), digest))
        behaviour = Behaviour(healthy_after_s=1.0)
        if service == "migrate":
            behaviour = Behaviour(ends_after_s=0.5 + (fault.after_s if fault else 0), exit_code=int(fault is not None))
        elif fault and fault.kind is Kind.CRASH:
            behaviour = Behaviour(healthy_after_s=1.0, ends_after_s=fault.after_s or 0.05)
        elif fault:
            behaviour = Behaviour(healthy_after_s=1.0 if fault.after_s else -1.0)
            self._faults[image] = fault
        for host in self.cluster.hosts:
            host.engine.behave(image, behaviour)
        return {"image": image}

    def _containers(self) -> list[tuple[Host, Container]]:
        present = ((host, each) for host in self.cluster.hosts for each in host.engine.present(self.now()))
        return [(host, each) for host, each in present if each.state is ContainerState.RUNNING]

    def _request(self) -> None:
        """Make the servers unhealthy that are due, and record a response from each other one that gets traffic."""
        networks = self._host.private_network.applied.networks
        routed = {address for network in networks for port in network.ingress for address in port.replicas}
        for host, container in self._containers():
            request, age_s = host.data.requests[container.id], self.now() - container.started_at_s
            fault = self._faults.get(request.service.image)
            if fault and age_s >= fault.noticed_after_s and container.health is not Health.UNHEALTHY:
                host.engine.set_health(container.id, Health.UNHEALTHY)
            if not (fault and age_s >= fault.after_s) and any(each.address in routed for each in request.attachments):
                self._responses.append((self.now(), int(request.service.image.partition(":")[2])))
        self.cluster.clock.after(REQUEST_EVERY_S, self._request)


def batches() -> list[object]:
    if seeds := os.environ.get("GARY_TEST_SEEDS"):
        return [pytest.param([int(seed)], id=seed) for seed in seeds.split(",")]
    every = (range(first, first + BATCH_SIZE) for first in SOAK_SEEDS[::BATCH_SIZE])
    soaked = (pytest.param(seeds, id=f"{seeds[0]}-{seeds[-1]}", marks=pytest.mark.soak) for seeds in every)
    return [pytest.param(CI_SEEDS, id="few", marks=pytest.mark.long), *soaked]


@pytest.fixture(autouse=True)
def _fewer_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """The statuses that a waiting command reads cost more than the rest of the simulation."""
    for name in ("FIRST_POLL_INTERVAL_S", "POLL_INTERVAL_S"):
        monkeypatch.setattr(deploy_wait, name, 0.8)
    monkeypatch.setenv("PATH", "")  # The deploy then looks for no local engine.


@pytest.mark.parametrize("seeds", batches())
def test_a_bad_release_never_counts_as_a_success(seeds: Sequence[int], tmp_path: Path) -> None:
    tally, replay = Counter[str](), f"python -m pytest {os.path.relpath(__file__)}"
    reports = {case.seed: Trial(case, SimulatedWorld(case, tmp_path), tally).run() for case in map(generate, seeds)}
    print(f"failed: {[seed for seed, text in reports.items() if text]}", dict(sorted(tally.items())))
    if failed := [f"{text}\nreplay with: GARY_TEST_SEEDS={seed} {replay}" for seed, text in reports.items() if text]:
        pytest.fail("\n\n".join(failed), pytrace=False)


@pytest.mark.long
@pytest.mark.parametrize("seed", [10, 42], ids=["crash", "failed check"])
def test_the_trial_notices_an_ignored_failure_during_the_rest_of_the_update(tmp_path, monkeypatch, seed):
    monkeypatch.setattr("gary.core.deployments.updates.failure_monitor.is_rolling", lambda state, view: False)
    case = generate(seed)
    assert "a crash before the command's end" in Trial(case, SimulatedWorld(case, tmp_path), Counter()).run()
