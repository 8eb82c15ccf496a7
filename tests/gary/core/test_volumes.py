"""Tests of a host's volumes: which are needed, their sizes, and when one can be removed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from gary.core.clock import DEADLINE, Clock
from gary.core.commands.command import Command
from gary.core.commands.volumes import VolumeCommands, slots_needing
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import Home, Move
from gary.core.effects import RequestIo, SetAlarm
from gary.core.io_requests import IoRequests, ListVolumes, RemoveVolume, VolumesSeen
from gary.core.volumes import COUNT_AGAIN_S, SIZES_TIMEOUT_S, Volumes
from gary.errors import CommandError, ErrorCode
from gary.runtime.base import Volume, VolumeLabels
from gary.spec import Mount, MountType, Partition
from tests.gary.facts import G1, A, B, promise, service, spec, state

DATA = Mount(MountType.VOLUME, "data", "/data")
DB = service("db", mounts=(DATA,), partition=Partition.HOLD)
HOME = Home(A, "db/1", 0, 1, ("data",), "alpha")


def test_a_volume_is_needed_on_the_home_node_of_its_slot_until_an_operator_moves_the_slot() -> None:
    known = state(specs={G1: spec(DB)}, homes=(HOME,), format=2)
    assert slots_needing(known, A, Volume("shop_data")) == ["db/1"]
    assert slots_needing(known, A, Volume("data")) == ["db/1"], "a volume with an explicit name"
    assert slots_needing(known, A, Volume("shop_logs")) == []
    assert slots_needing(known, B, Volume("shop_data")) == []
    assert slots_needing(replace(known, moves=(Move("db/1", 1, B),)), A, Volume("shop_data")) == []
    assert slots_needing(replace(known, homes=(HOME, replace(HOME, node=B, since=0))), A, Volume("shop_data")) == []


def test_an_anonymous_volume_is_needed_while_its_slot_runs_here() -> None:
    known = state(promise(A, "web/1"))
    volume = Volume("f00", labels=VolumeLabels("id", "web/1", A), is_anonymous=True)
    assert slots_needing(known, A, volume) == ["web/1"]
    assert slots_needing(known, B, volume) == []
    assert slots_needing(known, A, replace(volume, labels=VolumeLabels("id", "web/2", A))) == []


class Host:
    """A fake host whose engine reports volume sizes when the test triggers it."""

    def __init__(self) -> None:
        self.asked: list[RequestIo] = []
        self.reported: list[Mapping[str, int]] = []
        self._numbers = 0
        self._alarms: list[SetAlarm] = []
        self.clock = Clock(self._alarms.extend, self.number)
        self.questions = IoRequests(self.number, self.asked.extend)
        self.volumes = Volumes(self.clock, self.questions)

    def number(self) -> int:
        self._numbers += 1
        return self._numbers

    def ask(self) -> None:
        self.volumes.sizes(lambda sizes: self.reported.append(dict(sizes)))

    def count(self, volumes: Sequence[Volume]) -> None:
        self.questions.answered(self.asked[-1].number, VolumesSeen({"docker": volumes}))

    def wait(self, seconds: float) -> None:
        self.clock.now += seconds
        for alarm in self._alarms:
            assert alarm.alarm.kind == DEADLINE
            self.clock.passed(alarm.alarm.token)


class NodeWithData(Host):
    """A fake node that has retained data of ``shop`` and records the replies to commands."""

    node = A

    def __init__(self) -> None:
        super().__init__()
        self.deployments: dict[str, Deployment] = {}
        self.answers: list[Mapping[str, Any]] = []
        self.failures: list[CommandError] = []
        self.is_cancelled = False
        self.enrolment = SimpleNamespace(id_of=lambda app: f"id of {app}")
        self.retained_data = SimpleNamespace(of=lambda id: [HOME] if id == "id of shop" else [])

    def volume_is_gone(self, deployment: str, application: str, name: str) -> None:
        raise AssertionError

    def item(self, item: Mapping[str, Any]) -> None:
        raise AssertionError

    def end(self, item: Mapping[str, Any]) -> None:
        self.answers.append(item)

    def fail(self, error: CommandError) -> None:
        self.failures.append(error)


def test_unlabelled_volumes_are_listed_or_removed_only_if_an_application_used_them_here() -> None:
    host = NodeWithData()
    commands = VolumeCommands(host)
    present = [
        Volume("my_backup", application="my"),
        Volume("shop_data", application="shop"),
        Volume("shop_old", application="shop"),
    ]
    commands.volumes(Command("volumes", {}, host))
    host.count(present)
    host.questions.answered(host.asked[-1].number, ())
    assert [row["name"] for row in host.answers[0]["volumes"]] == ["shop_data"]
    commands.remove(Command("remove_volume", {"volume": "my_backup"}, host))
    host.count(present)
    assert host.failures[0].code is ErrorCode.NOT_FOUND
    assert not any(isinstance(asked.question, RemoveVolume) for asked in host.asked)


def test_volume_sizes_are_measured_once_and_cached() -> None:
    host = Host()
    host.ask()
    host.ask()
    assert host.asked == [RequestIo(host.asked[0].number, ListVolumes(with_sizes=True))]
    host.count([Volume("shop_data", size_bytes=7), Volume("unknown")])
    host.ask()
    assert host.reported == [{"shop_data": 7}] * 3
    assert len(host.asked) == 1
    host.wait(COUNT_AGAIN_S)
    host.ask()
    assert len(host.asked) == 2


def test_sizes_measured_for_a_volume_list_update_the_cache() -> None:
    host = Host()
    host.ask()
    host.count([Volume("shop_data", size_bytes=0)])
    host.volumes.look(lambda seen: None, with_sizes=True)
    host.count([Volume("shop_data", size_bytes=6)])
    host.ask()
    assert host.reported == [{"shop_data": 0}, {"shop_data": 6}]


def test_a_size_request_times_out_when_the_engine_is_slow() -> None:
    host = Host()
    host.ask()
    host.wait(SIZES_TIMEOUT_S)
    assert host.reported == [{}]
    host.wait(600.0)
    host.ask()
    assert len(host.asked) == 1, "the first measurement is still running"
    assert host.reported == [{}, {}]
    host.count([Volume("shop_data", size_bytes=7)])
    host.ask()
    assert host.reported[-1] == {"shop_data": 7}
