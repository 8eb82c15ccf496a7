"""Streams and transfers end with an error when their key is revoked or one of their nodes is expelled."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.agent import Agent
from gary.core.client.operator import Operator
from gary.core.io.effects import Effect
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.spec import Constraint, Spec, shared_network, to_json
from simulations.cluster import Cluster, reply_items
from simulations.content.placeholders import external
from simulations.host import Host
from tests.simulations.images.test_content import ONE, built, holders
from tests.simulations.support import app, runs, settled

LIMIT_S = 2.0
OTHER = KeyPair(b"another operator's key, 32 bytes")


class Scene:
    """A founder, which has the CA key, three ``members`` that run ``shop``, and a ``relay`` that is not a member."""

    def __init__(self) -> None:
        self.cluster = cluster = Cluster(5, seed=1)
        self.founder, *self.members, self.relay = cluster.hosts
        cluster.form()
        cluster.run(2.0)
        elsewhere = tuple(Constraint("node.hostname", False, host.name) for host in (self.founder, self.relay))
        self.spec = app(3, constraints=elsewhere, replicas_per_node_max=1)
        settled(cluster, self.spec, self.members[0])
        self.server = self.relay
        self.items: list[Mapping[str, Any]] = []
        self.grant("shop")

    def grant(self, name: str, host: Host | None = None, *, revoke: bool = False) -> None:
        credential = self.cluster.operator(self.relay, OTHER).credential(name)
        self.cluster.answer(host or self.members[0], "grant", {"app": name, "operator": credential, "revoke": revoke})
        self.cluster.run(0.0 if revoke else 1.0)

    def expel(self, host: Host) -> None:
        self.cluster.answer(self.founder, "expel", {"node": host.name})

    @property
    def other_member(self) -> Host:
        return next(host for host in self.members if host is not self.server)

    def follow(self, host: Host, operation: str, disturb: Callable[[], object], name: str = "shop") -> CommandError:
        """Follow a stream through ``host`` with the key ``OTHER``, call ``disturb``, and return the stream's error."""
        cluster, streams = self.cluster, []

        def ask(asked: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
            replies = host.replies[cluster.post(host, asked, arguments)]

            def is_over() -> bool:
                return any(reply.last for reply in replies)

            if not cluster.run_until(is_over, 2.0):
                streams.append(asked)
                assert len(streams) == 1, "the client started the stream again"
                self.server = cluster.host_of(arguments["node"]) if asked == "relay" else host
                began = cluster.clock.now
                disturb()
                assert cluster.run_until(is_over, began + LIMIT_S - cluster.clock.now), "the stream goes on"
            return reply_items(replies)

        operator = Operator(
            lambda: OTHER, random.Random(1).randbytes, lambda: host.wall_offset_s + cluster.clock.now, ask
        )
        with pytest.raises(CommandError) as ended:
            self.items.extend(operator.command(OPERATIONS[operation], {"app": name, "follow": True}))
        assert streams, ended.value
        return ended.value

    def open_requests(self) -> int:
        """Return the number of requests between nodes that are still open."""
        self.cluster.run(2.0)
        nodes = [host.agent.here for host in self.members if host.agent is not None]
        return sum(len(here.requests._open) for here in nodes)


@pytest.mark.parametrize("operation", ["logs", "events"])
def test_a_quiet_stream_ends_when_its_key_is_revoked_on_another_member(operation: str) -> None:
    scene = Scene()
    error = scene.follow(scene.relay, operation, lambda: scene.grant("shop", scene.other_member, revoke=True))
    assert (error.code, "no longer authorized" in error.message) == (ErrorCode.REFUSED, True)
    assert not scene.open_requests()


@pytest.mark.long
def test_nothing_is_sent_once_the_serving_node_knows_of_the_revocation() -> None:
    scene = Scene()
    scene.follow(scene.relay, "events", lambda: scene.grant("shop", scene.server, revoke=True))
    assert [item["message"].split()[0] for item in scene.items if item["kind"] == "grant"] == ["granted"]


@pytest.mark.long
def test_a_stream_ends_in_time_although_the_revocation_is_lost_on_its_way() -> None:
    scene = Scene()

    def revoke() -> None:
        revoker = scene.other_member
        scene.cluster.cut(revoker)
        scene.grant("shop", revoker, revoke=True)
        scene.cluster.run(0.1)
        scene.cluster.heal()

    assert scene.follow(scene.relay, "logs", revoke).code is ErrorCode.REFUSED


@pytest.mark.long
@pytest.mark.parametrize(
    "spec", [external("token"), shared_network("proxy", is_internal=False)], ids=["secret", "network"]
)
def test_a_stream_ends_when_the_grant_for_a_secret_or_network_is_revoked(spec: Spec) -> None:
    scene, name = Scene(), spec.name
    scene.cluster.answer(scene.founder, "deploy", {"spec": to_json(replace(spec, resilience=1))})
    scene.grant(name, scene.founder)
    outsider = next(host for host in scene.members if host.agent and len(host.agent.deployments) == 1)
    error = scene.follow(outsider, "events", lambda: scene.grant(name, scene.founder, revoke=True), name)
    assert "no longer authorized" in error.message


@pytest.mark.long
def test_a_stream_ends_when_its_application_is_removed_so_it_cannot_follow_the_next_one_of_that_name() -> None:
    scene = Scene()
    error = scene.follow(
        scene.relay, "events", lambda: scene.cluster.answer(scene.other_member, "remove", {"app": "shop"})
    )
    assert (error.code, error.message) == (ErrorCode.REFUSED, "deployment 'shop' was removed")


@pytest.mark.long
@pytest.mark.parametrize("operation", ["logs", "events"])
@pytest.mark.parametrize("expelled", ["relay", "server"])
def test_a_relayed_stream_ends_when_one_of_its_nodes_is_expelled(operation: str, expelled: str) -> None:
    scene = Scene()
    assert "was expelled" in scene.follow(scene.relay, operation, lambda: scene.expel(getattr(scene, expelled))).message


@pytest.mark.long
@pytest.mark.parametrize(("operation", "name"), [("logs", "shop"), ("events", "shop"), ("events", "")])
def test_the_streams_of_an_expelled_member_end_on_it_and_on_the_other_members(operation: str, name: str) -> None:
    scene = Scene()
    member = scene.members[0]
    assert scene.follow(member, operation, lambda: scene.expel(member), name).message.startswith(
        "this node was expelled"
    )
    assert not scene.open_requests()
    assert any(event["kind"] == "expelled" for event in scene.cluster.operator(member).command(ops.EVENTS, {}))


@pytest.mark.long
def test_a_member_gets_no_more_logs_once_it_has_left_the_deployment() -> None:
    scene = Scene()
    cluster, (leaver, server, _) = scene.cluster, scene.members
    assert leaver.agent is not None
    arguments, errors = {"deployment": next(iter(leaver.agent.deployments)), "follow": True}, list[CommandError]()

    def ask(agent: Agent, now: float) -> list[Effect]:
        agent.here.requests.ask(
            server.node, "local_logs", arguments, now, timeout_s=3.0, heard=lambda *_: None, failed=errors.append
        )
        return agent.here.take_effects()

    cluster.act(leaver, ask)
    cluster.run(1.0)
    cluster.answer(server, "scale", {"app": "shop", "services": {"web": 2}})
    cluster.post(leaver, "leave", {})
    assert cluster.run_until(lambda: bool(errors), 60.0)
    assert errors[0].message == "this node is no longer a member of the deployment"


@pytest.mark.long
def test_a_download_in_progress_ends_when_the_downloading_node_is_expelled() -> None:
    cluster = Cluster(2, seed=1)
    cluster.form()
    cluster.run(2.0)
    sender, receiver = cluster.hosts
    cluster.transfer_service.bytes_per_s = ONE.variants[0].size_bytes / 20
    cluster.deploy(sender, built(cluster, ONE, 2, resilience=1, replicas_per_node_max=1))
    assert cluster.run_until(lambda: any(receiver.content_store.stored.values()), 30.0)
    cluster.answer(sender, "expel", {"node": receiver.name})
    cluster.run(0.2)
    assert not sender.content_store.permits
    cluster.run(30.0)
    assert holders(cluster, ONE) == [sender]
    assert not runs(cluster, 2)
