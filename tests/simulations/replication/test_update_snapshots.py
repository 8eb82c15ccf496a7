"""The snapshot from between two versions of a replicated service, and the advice to restore it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_wait import wait_until_converged
from gary.cli.exit_codes import NotConverged
from gary.core.replication.home import versions
from gary.core.replication.home.versions import UPDATES_MAX
from gary.model.host_faults import Overload
from gary.runtime.memory import Behaviour
from gary.spec import Condition, Dependency, FailureAction, Partition, RestartCondition, RestartPolicy, Spec, Update
from gary.volumes.replication.snapshots import StoreContents
from simulations.content import snapshot_stores
from simulations.content.host_data import Run
from simulations.content.images import ContentFailed
from simulations.host import Host
from tests.gary.agent_double import AgentDouble
from tests.simulations.replicated import OFTEN, database, live_data, snapshots
from tests.simulations.replication.test_replication_commands import Console, events

NO_HISTORY = replace(OFTEN, history_bytes=0)
ROLLS_BACK = Update(failure_action=FailureAction.ROLLBACK)


def version(image: str, **service: Any) -> Spec:
    return database(Partition.FAILOVER, NO_HISTORY, image=image, **service)


class Updates(Console):
    """The images ``broken`` and ``next`` write data on which all images crash, except for ``next``."""

    def start(self, **service: Any) -> list[Host]:
        holders = self.begin(Partition.FAILOVER, replicate=NO_HISTORY)
        self.images: dict[tuple[str, str, float], str] = {}
        for host in self.cluster.hosts:
            host.data.started = partial(self._started, host, host.data.started)  # type: ignore[method-assign]
        if service:
            self.deploy(version("img", **service))
        return holders

    def _started(self, host: Host, started: Any, container: str, run: Run, **options: bool) -> None:
        image = self.images[run[:3]] = host.data.requests[container].service.image
        started(container, run, **options)
        if image != "next" and not {"broken", "next"}.isdisjoint(self.images_in(live_data(host))):
            host.engine.crash(container, self.cluster.clock.now)

    def images_in(self, runs: tuple[Run, ...]) -> set[str]:
        return {self.images.get(run[:3], "img") for run in runs}

    def deploy(self, spec: Spec) -> None:
        self.wait(self.cluster.deploy(self.at, spec).item)

    def wait(self, answer: Any) -> None:
        wait_until_converged(
            Client(self.agent.socket_path, self.agent.socket_path.with_name("key")),
            "shop",
            answer["generation"],
            120.0,
            stamp=answer["stamp"],
            clock=lambda: self.cluster.clock.now,
            sleep=lambda _: self.cluster.run(1.0),
        )

    def failure_of(self, spec: Spec) -> str:
        with pytest.raises(NotConverged) as raised:
            self.deploy(spec)
        return str(raised.value)

    def rollback_failure(self) -> str:
        with pytest.raises(NotConverged) as raised:
            self.wait(self.cluster.answer(self.at, "rollback", {"app": "shop"}))
        return str(raised.value)

    def follow(self, advice: str) -> None:
        """Run the restore that ``advice`` names, and check that the old version serves again."""
        self.run(restore_in(advice))
        self.cluster.run(15.0)
        (host,) = self.world.serving()
        assert self.images_in(live_data(host)) == {"img"}
        assert [slot["state"] for slot in self.json("status shop")["slots"]] == ["healthy"]
        assert self.group()["restorable"] == []
        assert self.world.safely.violations == []

    def before_updates(self) -> list[str]:
        return [row["id"] for row in self.json("snapshots shop/web")["snapshots"] if row["before_update_of"]]


def restore_in(text: str) -> str:
    (command,) = re.findall(r"gary (restore shop/\w+/1 --snapshot \w+)", " ".join(text.split()))
    return command


@pytest.fixture
def it(tmp_path: Path) -> Iterator[Updates]:
    console = Updates()
    with AgentDouble(tmp_path / "agent.sock", console) as console.agent:
        yield console


def test_a_failed_automatic_rollback_names_the_restore_that_loses_no_write_of_the_old_version(it: Updates) -> None:
    it.start()
    failure = it.failure_of(version("broken", update=ROLLS_BACK))
    assert "undoes all writes of web/1 since" in failure
    assert "first run" not in failure
    it.cluster.run(60.0)
    assert restore_in(it.run("status shop")) == restore_in(failure)
    assert it.run("snapshots shop/web").count("from before") == 1
    it.follow(failure)
    assert live_data(it.home)[0].until_s == float("inf")
    it.cluster.run(15.0)  # A replica that has crashed during an update must be healthy for 30 s.
    assert it.json("status shop")["state"] == "whole"


@pytest.mark.long
def test_a_failed_update_advises_a_rollback_first_and_the_failed_rollback_names_the_same_snapshot(it: Updates) -> None:
    it.start()
    failure = it.failure_of(version("broken"))
    assert "first run: gary rollback shop" in failure
    assert restore_in(it.rollback_failure()) == restore_in(failure)
    it.follow(failure)


@pytest.mark.long
def test_a_deploy_that_ends_at_the_first_crash_names_the_snapshot(it):
    it.start()
    for host in it.cluster.hosts:
        host.engine.behave("slow", Behaviour(ends_after_s=3.0))
    failure = it.failure_of(version("slow"))
    assert "first run: gary rollback shop" in failure
    assert it.before_updates()[0] in restore_in(failure)


@pytest.mark.long
def test_a_second_attempt_does_not_replace_the_snapshot_with_one_that_the_old_version_cannot_read(it: Updates) -> None:
    it.start()
    failures = [it.failure_of(version("broken", update=ROLLS_BACK)) for _ in range(2)]
    assert restore_in(failures[0]) == restore_in(failures[1])
    it.follow(failures[1])


@pytest.mark.long
def test_a_restore_starts_a_service_that_has_used_up_its_restarts(it: Updates) -> None:
    never = RestartPolicy(RestartCondition.NONE)
    it.start(restart=never)
    it.follow(it.failure_of(version("broken", update=ROLLS_BACK, restart=never)))


@pytest.mark.long
def test_the_snapshot_outlasts_restarts_of_the_agent_and_the_loss_of_its_host(it: Updates) -> None:
    it.start()
    it.deploy(version("next"))
    it.cluster.restart(it.home)
    it.cluster.run(30.0)
    (before,) = it.before_updates()
    it.cluster.kill(it.home)
    it.world.until_served(but=it.home)
    it.cluster.run(30.0)
    failure = it.rollback_failure()
    assert before in restore_in(failure)
    it.follow(failure)


@pytest.mark.long
def test_an_update_that_begins_on_a_new_home_gets_its_snapshot_there(it: Updates) -> None:
    it.start()
    it.cluster.kill(it.home)
    assert it.cluster.deploy(it.at, version("next")).error is None
    it.world.until_served(but=it.home)
    it.cluster.run(20.0)
    it.follow(it.rollback_failure())


@pytest.mark.long
def test_services_that_share_data_go_back_to_before_the_first_of_them_was_updated(it: Updates) -> None:
    def both(image: str) -> Spec:
        (web,) = version(image).services
        worker = replace(web, name="worker", depends_on=(Dependency("web", Condition.HEALTHY),))
        return replace(version(image), services=(web, worker))

    it.start()
    it.deploy(both("img"))
    it.cluster.run(15.0)
    it.deploy(both("next"))
    (row,) = (row for row in it.json("snapshots shop/web")["snapshots"] if row["before_update_of"])
    assert row["before_update_of"] == ["web/1", "worker/1"]
    advice = restore_in(it.rollback_failure())
    assert row["id"] in advice
    it.run(advice)
    assert it.images_in(live_data(it.home)) == {"img"}


@pytest.mark.long
def test_only_the_last_updates_keep_a_snapshot_and_only_for_a_while(
    it: Updates, monkeypatch: pytest.MonkeyPatch
) -> None:
    it.start()
    for number in range(UPDATES_MAX + 2):
        it.deploy(version(f"img{number}"))
    it.cluster.run(20.0)
    assert len(it.before_updates()) == UPDATES_MAX
    assert it.group()["restorable"] == it.group()["kept"] == []
    monkeypatch.setattr(versions, "KEPT_S", 20.0)
    it.cluster.run(10.0)
    assert it.before_updates() == []


@pytest.mark.long
def test_an_update_goes_on_if_the_snapshot_fails_and_the_last_earlier_one_stands_in(
    it: Updates, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(host: Host) -> None:
        raise ContentFailed("the disk is full")

    it.start()
    monkeypatch.setattr(snapshot_stores, "_check_space", refuse)
    began_at, before = it.cluster.clock.now, set(snapshots(it.home))
    it.deploy(version("next"))
    assert it.cluster.clock.now < began_at + 8.0
    assert set(snapshots(it.home)) == before
    assert "cannot take a snapshot before the update of web/1: the disk is full" in events(it.home)
    monkeypatch.undo()
    it.cluster.run(30.0)
    it.follow(it.rollback_failure())


@pytest.mark.long
def test_doctor_names_each_host_whose_snapshots_do_not_keep_the_order_of_writes(
    it: Updates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_stores, "StoreContents", partial(StoreContents, unordered_remedy="remount it"))
    it.start()
    findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
    assert len([finding for finding in findings if finding["remedy"] == "remount it"]) == 3


@pytest.mark.parametrize("has_failed_over", [False, True])
@pytest.mark.long
def test_an_update_that_was_healthy_is_suspected_only_on_the_same_host(it: Updates, has_failed_over: bool) -> None:
    it.start()
    it.deploy(version("next"))
    it.cluster.run(10.0)
    (host,) = it.world.serving()
    if has_failed_over:
        it.cluster.cut(host)
        host = it.world.until_served(but=host)
        it.cluster.heal()

    def keeps_crashing() -> bool:
        for container in host.engine.present(it.cluster.clock.now):
            host.engine.crash(container.id, it.cluster.clock.now)
        return it.cluster.answer(host, "status", {"app": "shop"})["slots"][0]["state"] == "failing"

    it.cluster.run(10.0)
    assert it.cluster.run_until(keeps_crashing, 30.0, step_s=0.5)
    assert bool(it.group()["restorable"]) != has_failed_over
    it.cluster.act(host, lambda agent, now: agent.overload_seen(Overload.OUT_OF_MEMORY, now))
    it.cluster.run(1.0)
    assert it.cluster.run_until(keeps_crashing, 30.0, step_s=0.5)
    assert it.group()["restorable"] == [], "a lack of memory is the likelier cause"
