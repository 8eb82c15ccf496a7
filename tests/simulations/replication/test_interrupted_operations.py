"""Each operation of a home is interrupted in each phase, and its reply agrees with the data."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from gary.core.io.effects import Reply
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.operations import HomeOperation, Phase
from gary.model.errors import CommandError
from gary.spec import Partition
from simulations.checkers.replicated_writes import Writes, writes_in
from simulations.content.host_data import Run
from simulations.host import Host
from tests.simulations.replicated import database, live_data, snapshots
from tests.simulations.replication.test_broken_homes import World, break_network, group, lose_engine
from tests.simulations.replication.test_last_writes import RARELY

pytestmark = pytest.mark.long

WEB = {"app": "shop", "slot": "web"}
FROM_BACKUP = Run("backup", "web/1", 0.0)
POLL_S = 0.25


class Scene(World):
    """The service has written before and after the snapshot ``earlier``. Commands go to ``bystander``.

    ``id``: that of the command's operation, if a command has begun it.
    """

    operation: HomeOperation

    def __init__(self) -> None:
        super().__init__(replicate=RARELY)
        self.target, self.bystander = self.others
        self.id = ""
        self.earlier = self._snapshot()
        self.later_s = self.cluster.clock.now
        self._snapshot()

    def _snapshot(self) -> str:
        group(self.home).home.operations.hold_snapshot()
        self.cluster.run(2.0)
        return max(self.ask("snapshots").item["snapshots"], key=lambda row: row["taken_at"])["id"]

    def ask(self, operation: str, **arguments: object) -> Reply:
        return self.cluster.command(self.bystander, operation, {**WEB, **arguments})

    def reach(self, phase: Phase) -> None:
        home = group(self.home).home
        assert self.cluster.run_until(lambda: home.operations.is_running, 45.0, 0.005)
        self.operation = home.operations.current
        assert self.cluster.run_until(lambda: self.operation.phase >= phase, 30.0, 0.001)
        assert self.operation.phase is phase

    def reply(self) -> str:
        """Follow the operation as the CLI does, and return ``done``, ``failed`` or ``unknown``."""
        cluster, step, seen_s = self.cluster, "", self.cluster.clock.now
        if not self.id:
            cluster.run_until(lambda: self.operation.is_over or self.home.agent is None, 120.0)
            return "failed" if self.operation.error else "done" if self.operation.is_over else "unknown"
        while step not in ("done", "failed", "superseded") and cluster.clock.now < seen_s + 5.0:
            cluster.run(POLL_S)
            groups = cluster.answer(self.bystander, "replication", {"app": "shop"})["groups"]
            for row in (row for each in groups for row in each["operations"] if row["id"] == self.id):
                step, seen_s = row["step"], cluster.clock.now
        return {"done": "done", "starting": "done", "failed": "failed", "superseded": "failed"}.get(step, "unknown")

    def settle(self) -> tuple[Host, Writes]:
        """Wait until the service runs again, and return its host and the writes in its data."""
        self.cluster.run(5.0)
        host = self.until_served(120.0)
        self.cluster.run(5.0)
        assert self.serving() == [host]
        return host, writes_in([live_data(host) or tuple(run for runs in host.data.contents.values() for run in runs)])

    def has_gone_back(self, data: Writes) -> bool:
        return data.get(next(iter(self.writes.writers)), math.inf) < self.later_s

    def is_kept(self, stopped_s: float) -> bool:
        """Whether a snapshot has what the service wrote until it was stopped for the restore."""
        first = next(iter(self.writes.writers))
        return any(writes_in([runs]).get(first, 0.0) >= stopped_s for runs in snapshots(self.home).values())


# Operations


def move(it: Scene) -> None:
    it.id = it.ask("move", to=it.target.name).item["id"]


def shutdown(it: Scene) -> None:
    it.cluster.shut_down(it.home)


def resignation(it: Scene) -> None:
    break_network(it, it.home)


def resignation_without_engine(it: Scene) -> None:
    lose_engine(it, it.home)


def snapshot_restore(it: Scene) -> None:
    it.id = it.ask("restore_snapshot", id=it.earlier).item["id"]


def restored_import(it: Scene) -> None:
    local = group(it.home).local
    it.home.data.contents[local.mounts[0].name] = (FROM_BACKUP,)
    operation = group(it.home).home.operations.import_restored(local.owner, local.mounts)

    def store_kept_state() -> None:
        if operation.unstored is not None:
            it.cluster.act(it.home, lambda agent, now: operation.note_stored() or [])
        elif not operation.is_over and it.home.agent is not None:
            it.cluster.clock.after(0.01, store_kept_state)

    store_kept_state()


# Interruptions, besides ``shutdown``


def cancel(it: Scene) -> None:
    """Only a move has a command for this. The job of a restore, a shutdown and a fault cancel in the same way."""
    it.cluster.act(it.home, lambda agent, now: it.operation.cancel("it was cancelled") or [])
    group(it.home).local.wake(it.cluster.clock.now + 0.001)


def cancel_command(it: Scene) -> None:
    it.cluster.post(it.home, "cancel_move", WEB)


def other_operation(it: Scene) -> None:
    with pytest.raises(CommandError):
        group(it.home).home.operations.hand_over(it.bystander.node)


def agent_restart(it: Scene) -> None:
    it.cluster.restart(it.home)


def lost_target(it: Scene) -> None:
    it.cluster.kill(it.target)


def lost_engine(it: Scene) -> None:
    lose_engine(it, it.home)


def engine_restart(it: Scene) -> None:
    """The home begins to resign, and then can serve again."""
    lose_engine(it, it.home)
    it.cluster.run(10.2)
    it.home.engine.come_up()


def end_of_replication(it: Scene) -> None:
    assert it.cluster.deploy(it.home, database(Partition.HOLD, None)).error is None


class Case(NamedTuple):
    begin: Callable[[Scene], None]
    phase: Phase
    interrupt: Callable[[Scene], None]


ALWAYS = (shutdown, other_operation, agent_restart, lost_target)
OF_COMMANDS = (*ALWAYS, lost_engine, engine_restart, end_of_replication)
FROM_STOPPING = (Phase.STOPPING, Phase.FINAL_SNAPSHOT, Phase.COMMITTED)
OPERATIONS = {
    move: (tuple(Phase), (cancel_command, *OF_COMMANDS)),
    shutdown: (FROM_STOPPING, (*ALWAYS, lost_engine)),
    resignation: (tuple(Phase), (cancel, *ALWAYS, lost_engine)),
    resignation_without_engine: ((Phase.CATCHING_UP, Phase.STOPPING, Phase.COMMITTED), (cancel, *ALWAYS)),
    snapshot_restore: (tuple(Phase), (cancel, *OF_COMMANDS)),
    restored_import: (FROM_STOPPING, (cancel, *OF_COMMANDS)),
}


def cases() -> Iterator[object]:
    """CI tries each phase with one interruption, and more of them while a restore replaces the data."""
    for begin, (phases, interruptions) in OPERATIONS.items():
        for phase in phases:
            for interrupt in interruptions:
                is_replacing = begin in (snapshot_restore, restored_import) and phase >= Phase.FINAL_SNAPSHOT
                is_usual = interrupt is (lost_target if begin is shutdown else shutdown)
                in_ci = is_usual or (is_replacing and interrupt in (cancel, engine_restart, end_of_replication))
                name = f"{begin.__name__}-{phase.name}-{interrupt.__name__}"
                yield pytest.param(Case(begin, phase, interrupt), id=name, marks=() if in_ci else pytest.mark.soak)


@pytest.mark.parametrize("case", list(cases()))
def test_the_reply_of_an_interrupted_operation_agrees_with_the_data(case: Case) -> None:
    it = Scene()
    case.begin(it)
    it.reach(case.phase)
    case.interrupt(it)
    is_killed = case.interrupt is agent_restart and not it.operation.is_over
    reply = "unknown" if is_killed and not it.id else it.reply()
    if case.interrupt is lost_target:
        it.cluster.start(it.target)
    if it.home.agent is None or case.interrupt is lost_engine:
        it.home.engine.come_up()
    host, data = it.settle()

    assert reply != "unknown" or case.interrupt is agent_restart or it.home.agent is None
    if case.phase is Phase.COMMITTED and case.interrupt in (cancel, cancel_command, shutdown, other_operation):
        assert reply == "done" or case.begin is resignation_without_engine
    if case.begin in (snapshot_restore, restored_import):
        is_replaced = it.has_gone_back(data) if case.begin is snapshot_restore else FROM_BACKUP in data
        assert reply in ("unknown", "done" if is_replaced else "failed")
        if is_replaced:
            assert it.is_kept(next(iter(it.writes.writers.values())).ended_s)
            return
    if case.begin is shutdown and reply == "unknown":  # The host powers off as soon as its agent is gone.
        assert not it.has_gone_back(data)
        return
    assert it.writes.lost_s(dict.fromkeys(it.writes.writers, math.inf), data) == 0
    assert it.safely.violations == []
    if case.begin is move and reply == "done" and case.interrupt is not lost_target:
        assert host is it.target
    elif case.begin is move and reply == "failed" and case.interrupt not in (shutdown, lost_engine, engine_restart):
        assert host is it.home


def test_a_shutdown_while_a_restore_keeps_the_present_state_leaves_the_data_alone() -> None:
    it = Scene()
    snapshot_restore(it)
    assert it.cluster.run_until(lambda: group(it.home).local.store.running is TakeSnapshot, 10.0, 0.001)
    shutdown(it)
    assert it.reply() == "failed"
    assert it.cluster.run_until(lambda: it.home.agent is None, 65.0)
    it.cluster.start(it.home)
    assert not it.has_gone_back(it.settle()[1])
