"""Finding the slot that a user means."""

from __future__ import annotations

import pytest

from gary.core.commands.slot_names import find_slot
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.volumes.claims import HomeRecord
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Mode
from tests.gary.facts import G1, promise, service, spec, state, view

ONE, TWO, TWIN, LOST = "a1" * 16, "b2" * 16, "c3" * 16, "d4" * 16
NAMES = {ONE: "node-1", TWO: "node-2", TWIN: "node-2"}
SHOP = spec(service("web", replicas=2), service("idle", replicas=0), service("probe", mode=Mode.GLOBAL))


def found(name: str, *promises: Promise, alive: tuple[str, ...] = (TWO,)) -> str:
    homes = (HomeRecord(LOST, f"probe/{LOST}", 0, 0, ("data",), "lost-host"),)
    shop = state(*promises, specs={G1: SHOP}, homes=homes)
    cluster = view(ONE, alive, eligible={"probe": (ONE, TWO)})
    return find_slot(shop, cluster, lambda node: NAMES.get(node, node[:8]), *name.split("/"))


@pytest.mark.parametrize(
    ("name", "slot"),
    [
        ("web/2", "web/2"),
        ("probe/node-1", f"probe/{ONE}"),
        (f"probe/{TWO}", f"probe/{TWO}"),
        ("probe/Node.1", f"probe/{ONE}"),
        ("probe/b2b2", f"probe/{TWO}"),
        ("probe/lost-host", f"probe/{LOST}"),
    ],
)
def test_a_replica_is_found_by_index_node_name_or_node_id(name: str, slot: str) -> None:
    assert found(name) == slot


@pytest.mark.parametrize(
    ("name", "message", "hint"),
    [
        ("web/3", "no such replica 'web/3'", "the replicas of web are web/1, web/2"),
        ("web/node-1", "no such replica 'web/node-1'", "the replicas of web are web/1, web/2"),
        ("idle/1", "no such replica 'idle/1'", "idle has no replicas; see 'gary status shop'"),
        (
            "probe/1",
            "no such replica 'probe/1'",
            "the replicas of probe are probe/node-1, probe/node-2, probe/lost-host",
        ),
        ("db/1", "no such service 'db'", "the services of shop are idle, probe, web"),
    ],
)
def test_an_unknown_replica_is_an_error_that_lists_the_choices(name: str, message: str, hint: str) -> None:
    with pytest.raises(CommandError) as raised:
        found(name)
    assert (raised.value.code, raised.value.message, raised.value.hint) == (ErrorCode.NOT_FOUND, message, hint)


def test_a_name_that_two_nodes_have_is_an_error_that_lists_their_ids() -> None:
    with pytest.raises(CommandError) as raised:
        found("probe/node-2", promise(TWIN, f"probe/{TWIN}"), alive=(TWO, TWIN))
    assert raised.value.code is ErrorCode.CONFLICT
    assert raised.value.hint == f"use one of these node IDs: {TWO}, {TWIN}"


def test_a_name_that_a_dead_node_also_had_means_the_live_node() -> None:
    assert found("probe/node-2", promise(TWIN, f"probe/{TWIN}")) == f"probe/{TWO}"
