"""Tests of where the scheduler puts an application's stateful services."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gary.core.deployments.scheduling.placement import Vacancy, distribute
from gary.core.host.resources import AvailableResources
from gary.model.identity import NodeId
from gary.spec import Constraint, Mount, MountType, Partition, Service

NODES = ("a", "b", "c")


def stateful(name: str, image: str = "", target: str = "/data") -> Service:
    mounts = (Mount(MountType.VOLUME, name, target),)
    return Service(name, image=image or name, mounts=mounts, partition=Partition.HOLD)


def placed(*services: Service, homes: Sequence[tuple[NodeId, Service]] = (), room: int = 10) -> dict[str, NodeId]:
    rooms = [AvailableResources(node, node, {"rack": node}, ("docker",), 4.0, 2**32, room) for node in NODES]
    vacancies = [Vacancy(f"{each.name}/{n + 1}", each) for each in services for n in range(each.replicas)]
    kept = {node: [f"{service.name}/1"] for node, service in homes}
    invited = distribute(vacancies, rooms, kept, {}, homes=homes).invited
    return {slot: node for node, slots in invited.items() for slot in slots}


def test_stateful_services_share_a_home_while_it_has_room() -> None:
    anonymous = Service("cache", image="cache", mounts=(Mount(MountType.VOLUME, "", "/keys"),))
    services = (stateful("app"), anonymous, stateful("db"))
    assert len(set(placed(*services).values())) == 1
    assert len(set(placed(*services, room=2).values())) == 2


@pytest.mark.parametrize("home", NODES)
def test_a_new_stateful_service_joins_the_existing_home_and_a_stateless_one_does_not(home: NodeId) -> None:
    found = placed(stateful("files"), Service("web", image="web"), homes=[(home, stateful("db"))])
    assert found["files/1"] == home != found["web/1"]


@pytest.mark.parametrize("node", NODES)
def test_other_data_joins_a_service_that_a_constraint_places(node: NodeId) -> None:
    pinned = replace(stateful("db"), constraints=(Constraint("node.hostname", True, node),))
    assert placed(stateful("cache"), pinned) == {"cache/1": node, "db/1": node}


@pytest.mark.parametrize(
    "services",
    [
        [replace(stateful("db"), replicas=3)],
        [stateful(name, "postgres") for name in ("primary", "standby", "delayed")],
        [stateful(f"etcd{number}", "etcd", f"/etcd{number}") for number in (1, 2, 3)],
        [replace(stateful(name), spread=("node.labels.rack",)) for name in ("app", "cache", "db")],
    ],
    ids=["replicas", "same path", "numbered", "spread"],
)
def test_replicas_counterparts_and_services_with_spread_preferences_are_spread(services: list[Service]) -> None:
    assert sorted(placed(*services, homes=[("a", stateful("files"))]).values()).count("a") <= 1
    assert sorted(placed(*services).values()) == list(NODES)


def test_services_that_use_one_image_for_different_data_share_a_home() -> None:
    services = [stateful(name, "busybox", f"/{name}") for name in ("app", "cache", "db")]
    assert len(set(placed(*services).values())) == 1
