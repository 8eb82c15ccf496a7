"""The node that runs a replica issues the tickets for its container, and revokes them when their owner loses access."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from gary.core.host.engines import Engines
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.access.test_losing_access import LIMIT_S, OTHER, Scene
from tests.simulations.support import app, settled


def ticket(scene: Scene, host: Host, slot: str, **more: object) -> Mapping[str, Any]:
    arguments = {"app": "shop", "slot": slot, "kind": "exec", **more}
    (answer,) = scene.cluster.operator(host, OTHER).command(ops.CONTAINER_TICKET, arguments)
    return answer


def valid(scene: Scene, tickets: list[Mapping[str, Any]]) -> list[bool]:
    scene.cluster.run(LIMIT_S)
    return [one["secret"] in scene.cluster.host_of(one["node"]).content_store.permits for one in tickets]


def events(host: Host) -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.events if event.kind == "exec"]


def test_every_replica_is_reached_through_every_node_and_its_own_node_logs_who_asked() -> None:
    scene = Scene()
    member = scene.members[0]
    for slot in ("web/1", "web/2", "web/3"):
        (node,) = {ticket(scene, host, slot)["node"] for host in (scene.relay, member)}
        assert events(scene.cluster.host_of(node)) == [
            f"the key {OTHER.public.hex()} on {scene.relay.name} ran a command in {slot}",
            f"a user of the socket on {member.name} ran a command in {slot}",
        ]
    assert ticket(scene, scene.relay, "web")["slot"] == "web/1"
    assert not events(scene.relay)
    for slot, kind, code in (
        ("web/4", "exec", ErrorCode.NOT_FOUND),
        ("db", "exec", ErrorCode.NOT_FOUND),
        ("web", "attach", ErrorCode.BAD_REQUEST),
    ):
        with pytest.raises(CommandError) as refused:
            ticket(scene, scene.relay, slot, kind=kind)
        assert refused.value.code is code


@pytest.mark.long
@pytest.mark.parametrize("loss", ["key", "relay"])
def test_an_operators_tickets_are_revoked_on_every_node_and_those_of_a_socket_stay(loss: str) -> None:
    scene = Scene()
    tickets = [ticket(scene, host, f"web/{index}") for host in (scene.relay, scene.members[0]) for index in (1, 2, 3)]
    assert all(valid(scene, tickets))
    if loss == "key":
        scene.grant("shop", revoke=True)
    else:
        scene.expel(scene.relay)
    assert valid(scene, tickets) == [False] * 3 + [True] * 3


@pytest.mark.long
def test_expelling_a_member_revokes_the_tickets_that_it_has_seen() -> None:
    scene = Scene()
    tickets = [ticket(scene, scene.relay, f"web/{index}") for index in (1, 2, 3)]
    owners = [scene.cluster.host_of(one["node"]).content_store.permits[one["secret"]].owner for one in tickets]
    (forwarder,) = (member for member in scene.members if any(member.node in owner for owner in owners))
    scene.expel(forwarder)
    assert valid(scene, tickets) == [False] * 3


@pytest.mark.long
def test_a_plain_process_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene()
    monkeypatch.setattr(Engines, "runtime_of", lambda *_: "process")
    with pytest.raises(CommandError, match="web/1 is a plain process on"):
        ticket(scene, scene.relay, "web")


def test_an_agent_that_has_not_heard_from_its_engine_does_not_call_the_container_missing() -> None:
    cluster = Cluster(1, seed=1)
    (host,) = cluster.hosts
    cluster.form()
    settled(cluster, app(1))
    arguments = {"app": "shop", "slot": "web", "kind": "exec"}
    cluster.restart(host)
    assert next(iter(cluster.operator(host).command(ops.CONTAINER_TICKET, arguments)))["slot"] == "web/1"
    host.engine_hangs = True
    cluster.restart(host)
    with pytest.raises(CommandError, match=f"cannot reach web/1: the docker engine on {host.name} is not responding"):
        list(cluster.operator(host).command(ops.CONTAINER_TICKET, arguments))
