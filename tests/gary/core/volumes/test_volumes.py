"""Tests of a host's volumes: which are needed, their sizes, and when one can be removed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import SimpleNamespace

from gary.core.commands.command import Command
from gary.core.commands.volumes.volumes import remove, slots_needing, volumes
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.claims import HomeRecord, order
from gary.core.io.io_requests import ListVolumes, RemoveVolume, RequestIo, VolumesSeen
from gary.core.volumes.retained_data import RetainedData
from gary.core.volumes.volume_list import COUNT_AGAIN_S, SIZES_TIMEOUT_S, Volumes
from gary.model.errors import ErrorCode
from gary.protocol import operations as ops
from gary.runtime.base import Volume, VolumeLabels
from gary.spec import Mount, MountType, Partition
from tests.gary.core.task_host import TaskHost
from tests.gary.facts import G1, A, B, claims, promise, service, spec, state

DATA = Mount(MountType.VOLUME, "data", "/data")
DB = service("db", mounts=(DATA,), partition=Partition.HOLD)
HOME = HomeRecord(A, "db/1", 0, 1, ("data",), "alpha")


def test_a_volume_is_needed_on_the_home_node_of_its_slot_until_an_operator_moves_the_slot() -> None:
    known = state(specs={G1: spec(DB)}, homes=(HOME,), format=2)
    assert slots_needing(known, A, Volume("shop_data")) == ["db/1"]
    assert slots_needing(known, A, Volume("data")) == ["db/1"], "a volume with an explicit name"
    assert slots_needing(known, A, Volume("shop_logs")) == []
    assert slots_needing(known, B, Volume("shop_data")) == []
    assert slots_needing(replace(known, volume_claims=claims(HOME, order("db/1", 1, B))), A, Volume("shop_data")) == []
    assert (
        slots_needing(
            replace(known, volume_claims=claims(HOME, replace(HOME, node=B, since=0))), A, Volume("shop_data")
        )
        == []
    )


def test_an_anonymous_volume_is_needed_while_its_slot_runs_here() -> None:
    known = state(promise(A, "web/1"))
    volume = Volume("f00", labels=VolumeLabels("id", "web/1", A), is_anonymous=True)
    assert slots_needing(known, A, volume) == ["web/1"]
    assert slots_needing(known, B, volume) == []
    assert slots_needing(known, A, replace(volume, labels=VolumeLabels("id", "web/2", A))) == []


class Host(TaskHost):
    """A fake host whose engine reports volume sizes when the test triggers it."""

    def __init__(self) -> None:
        super().__init__()
        self.reported: list[Mapping[str, int]] = []
        self.volumes = Volumes(self.clock, self.tasks)

    def ask(self) -> None:
        sizes = self.tasks.start(self.volumes.sizes())
        sizes.listen(lambda: self.reported.append(dict(sizes.result())))

    def count(self, volumes: Sequence[Volume]) -> None:
        self.questions.answered(self.asked[-1].number, VolumesSeen({"docker": volumes}))


class NodeWithData(Host):
    """A fake node that has retained data of ``shop``."""

    node = A

    def __init__(self) -> None:
        super().__init__()
        self.deployments: dict[str, Deployment] = {}
        self.enrolment = SimpleNamespace(id_of=lambda app: f"id of {app}")
        self.retained_data = RetainedData({})
        self.retained_data.remember("id of shop", [replace(HOME, node="")])

    def volume_is_gone(self, deployment: str, application: str, name: str) -> None:
        raise AssertionError


def test_unlabelled_volumes_are_listed_or_removed_only_if_an_application_used_them_here() -> None:
    host = NodeWithData()
    present = [
        Volume("my_backup", application="my"),
        Volume("shop_data", application="shop"),
        Volume("shop_old", application="shop"),
    ]
    listing = host.tasks.start(volumes(host, Command(ops.VOLUMES, {"sizes": False}, None)))
    host.count(present)
    host.questions.answered(host.asked[-1].number, ())
    assert [(row["name"], row["is_newest"]) for row in listing.result()["volumes"]] == [("shop_data", True)]
    removal = host.tasks.start(remove(host, Command(ops.REMOVE_VOLUME, {"volume": "my_backup"}, None)))
    host.count(present)
    assert removal.error.code is ErrorCode.NOT_FOUND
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
    host.tasks.start(host.volumes.look(with_sizes=True))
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
