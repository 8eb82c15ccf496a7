"""Simulated attacks on a deployment by a node that belongs to the cluster but is not a member of the deployment.

``hostile`` has a valid certificate and has guessed the deployment's name, so it knows the deployment's ID. It can forge
anything except the sender of its frames, which the transport authenticates.
"""

from __future__ import annotations

import base64
import json
import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgpack
import pytest

from gary.core.access.trust.envelope import AnswerSealer, BadEnvelope, open_command
from gary.core.client.local_agent import AskAgent
from gary.core.client.operator import Operator
from gary.core.commands.access.signed_commands import SignedCommands
from gary.core.deployments.documents.document import Document
from gary.core.host.resources import AvailableResources, Requirement
from gary.core.io.effects import Effect
from gary.core.messaging.messages import (
    Acceptance,
    Acquaintance,
    AddressClients,
    Behind,
    CallForVolunteers,
    ContactAnswer,
    Dismissed,
    Gone,
    Invitation,
    Message,
    Offer,
    OrphanQuery,
    Released,
    Request,
    Response,
    Snapshot,
    Sync,
    encode,
)
from gary.core.nodes.node_profile import encode_profile
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation
from gary.protocol import operations as ops
from gary.spec import Service, Spec, to_json
from gossip import Advertisement, Lane, Peer
from gossip.membership.messages import Payload, frame, frame_head
from gossip.membership.messages import encode as encode_message
from simulations.checkers.frames import messages as messages_in
from simulations.cluster import Cluster
from simulations.content.placeholders import FORMS
from simulations.host import Host
from tests.simulations.access.test_operators import counted, documents, told, two_members
from tests.simulations.support import SEEDS, Safely, Tap, app, asked, cluster_of, is_whole, planted, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
CANARY = "canary-2a7f90"
DOCUMENT_MESSAGES = (Sync, Snapshot, Invitation)


def send_messages(cluster: Cluster, hostile: Host, victim: Host, *messages: Message) -> None:
    assert hostile.agent is not None
    head = frame_head(hostile.agent.swim.cluster, hostile.node)
    send(cluster, hostile, victim, frame(head, [encode_message(Payload(encode(message))) for message in messages]))


def send(cluster: Cluster, hostile: Host, victim: Host, data: bytes) -> None:
    peer = Peer(victim.node, victim.address)
    cluster.network.send(hostile.address, hostile.node, peer, Lane.BULK, data)


def advertise(cluster: Cluster, hostile: Host, id: str) -> None:
    """Make ``hostile`` falsely advertise that it is a member of the deployment ``id``."""

    def lie(agent: Any, now: float) -> list[Effect]:
        body = encode_profile(agent.here.advertising.profile())
        return list(agent.swim.advertise(Advertisement((*sorted(agent.deployments), id), body), now))

    cluster.act(hostile, lie)
    cluster.run(2.0)


def document_of(host: Host) -> Document:
    assert host.agent is not None
    (deployment,) = host.agent.deployments.values()
    return deployment.document


def id_of(host: Host) -> str:
    assert host.agent is not None
    (id,) = host.agent.deployments
    return id


def forged(cluster: Cluster, hostile: Host, id: str) -> list[Message]:
    """Return forged documents and changes, and the other messages that members send each other."""
    assert hostile.agent is not None
    document = hostile.agent.here.blank_document()
    draft = document.draft()
    draft.deploy(Generation("f" * 32, 2**60, hostile.node), Spec("shop", (Service("web", image="evil"),)))
    draft.stay(hostile.node)
    for host in cluster.hosts[:3]:
        draft.invite(host.node)
    document.commit(draft)
    snapshot = document.replica.save()
    resources = AvailableResources(hostile.node, "evil", {}, ("docker",), 1e9, 1 << 50, 10_000, frozenset(), True)
    slots = ("web/1", "web/2")
    return [
        *(Sync(id, epoch, body) for epoch in (0, 1, 7) for body in (b"", b"\x00" * 40, snapshot)),
        Behind(id, 0),
        Snapshot(id, 1, snapshot),
        *(Invitation(number, id, slots, data) for number in (1, 9) for data in (b"", snapshot)),
        *(Acceptance(number, id, slots, ()) for number in range(40)),
        *(Offer(number, id, resources) for number in range(40)),
        OrphanQuery(id, slots, (b"p" * 16,)),
        Released(id, slots, (b"p" * 16,)),
        Gone(id, ("f" * 32,)),
        Dismissed(id, 2**40, 2**40),
        Acquaintance(id, (b"p" * 16,), asks=True),
        AddressClients(id, "192.0.2.1", 1, bytes(8)),
        ContactAnswer(1, cluster.hosts[1].node, 0.0, True),
    ]


def unsigned_requests(id: str) -> list[Request]:
    operations = (
        *("status", "promises", "endpoints", "scale", "release", "remove", "logs", "summary", "report", "ps"),
        *("deploy", "local_logs", "grant", "hello", "holders", "relay", "events", "join", "leave", "expel"),
    )
    body = msgpack.packb(
        {
            "app": "shop",
            "deployment": id,
            "services": {"web": 0},
            "slot": "web/1",
            "slots": ["web/1"],
            "spec": to_json(app(1)),
            "operator": f"{'0' * 64}:{'0' * 32}",
        }
    )
    return [Request(number, operation, body) for number, operation in enumerate(operations, 10_000)]


@seeds
def test_forged_messages_of_a_non_member_reveal_nothing_and_change_nothing(seed: int) -> None:
    safety, tap = Safely(CANARY.encode()), Tap()
    cluster, members, others = two_members(seed, app(2, resilience=2, image=CANARY), safety, tap)
    hostile = others[0]
    id = id_of(members[0])
    before = documents(cluster)
    for member in members:
        send_messages(cluster, hostile, member, *forged(cluster, hostile, id))
        for request in unsigned_requests(id):
            send_messages(cluster, hostile, member, request)
    cluster.run(60.0)
    assert documents(cluster) == before
    assert not [message for message in tap.to(hostile) if isinstance(message, DOCUMENT_MESSAGES)]
    assert not [
        message for message in tap.to(hostile) if isinstance(message, Response) and CANARY.encode() in message.body
    ]
    assert counted(cluster, "strangers_refused") >= 2 * 15
    assert counted(cluster, "requests_refused") == 2 * len(unsigned_requests(id))
    assert safety.violations == []
    assert is_whole(cluster, members[0])


@pytest.mark.long
@seeds
def test_advertising_a_guessed_deployment_id_yields_no_document_or_commands(seed: int) -> None:
    safety, tap = Safely(CANARY.encode()), Tap()
    cluster, members, others = two_members(seed, app(2, resilience=2, image=CANARY), safety, tap)
    hostile, relaying = others[0], others[1]
    advertise(cluster, hostile, id_of(members[0]))
    before = documents(cluster)
    cluster.run(60.0)
    assert not [message for message in tap.to(hostile) if isinstance(message, DOCUMENT_MESSAGES)]
    for _ in range(6):
        assert cluster.answer(relaying, "status", {"app": "shop"})["state"] == "whole"
    assert documents(cluster) == before
    cluster.answer(relaying, "deploy", {"spec": to_json(app(3, resilience=2, image=f"{CANARY}-new"))})
    assert cluster.run_until(lambda: runs(cluster, 3), 20.0)
    assert safety.violations == []
    assert hostile.agent is not None
    assert hostile.agent.counters["orders_taken"] == 0


@pytest.mark.long
@seeds
def test_a_false_sole_holder_learns_nothing_about_the_deployment(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With all members down, the operator's command reaches only the lying node, which receives only a greeting."""
    cluster, members, others = two_members(seed, app(2, resilience=2))
    hostile, relaying = others[0], others[1]
    advertise(cluster, hostile, id_of(members[0]))
    for member in members:
        cluster.kill(member)
    assert cluster.run_until(cluster.sees_all, 20.0)
    liar = Liar(hostile, monkeypatch)
    reply = cluster.command(relaying, "deploy", {"spec": to_json(app(3, image=CANARY))})
    assert reply.error is not None
    assert reply.error["error"]["code"] in ("unavailable", "conflict")  # type: ignore[index]
    assert liar.opened
    assert all(operation == "hello" and not arguments for operation, arguments in liar.opened)


class Liar:
    """A node that answers every signed command as if it were a member, and records what it could decrypt."""

    def __init__(self, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
        assert host.agent is not None
        self.opened: list[tuple[str, Mapping[str, Any]]] = []
        self._here = host.agent.here
        self._carry_out = SignedCommands.carry_out
        monkeypatch.setattr(SignedCommands, "carry_out", lambda *arguments: self._take(*arguments))

    async def _take(self, commands, here, request):
        try:
            command = open_command(request["envelope"], self._here.key)
        except BadEnvelope:  # The command is for an honest node.
            return await self._carry_out(commands, here, request)
        self.opened.append((command.operation, command.arguments))
        answers = AnswerSealer(command, self._here.key, self._here.random_bytes)
        request.responder.seal = lambda item, last: {"sealed": answers.seal(item, last=last)}
        return {"name": "shop", "watchword": b"w" * 16, "state": "whole"}


@pytest.mark.long
@seeds
def test_replayed_frames_and_envelopes_have_no_effect(seed: int) -> None:
    tap = Tap()
    cluster, members, others = two_members(seed, app(2, resilience=2))
    relaying, hostile = others[0], others[1]
    cluster.watch(tap)
    cluster.answer(relaying, "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: runs(cluster, 1), 20.0)
    cluster.answer(relaying, "scale", {"app": "shop", "services": {"web": 2}})
    assert cluster.run_until(lambda: runs(cluster, 2), 20.0)
    cluster.run(45.0)
    recorded = list(tap.sent)
    envelopes = [
        (peer, message)
        for host, peer, data in recorded
        if host is relaying
        for message in messages_in(data)
        if isinstance(message, Request)
    ]
    assert len(envelopes) >= 4
    before, taken = documents(cluster), counted(cluster, "orders_taken")
    for host, peer, data in recorded:
        target = cluster.host_of(peer.node)
        if target is not hostile:
            send(cluster, hostile, target, data)  # The connection reveals that the claimed sender is false.
            if host is relaying:
                send(cluster, relaying, target, data)
    for number, (peer, message) in enumerate(envelopes):
        target = cluster.host_of(peer.node)
        send_messages(cluster, hostile, target, Request(50_000 + number, message.operation, message.body))
        send_messages(cluster, relaying, target, Request(60_000 + number, message.operation, message.body))
        other = next(member for member in members if member is not target)
        send_messages(cluster, relaying, other, Request(70_000 + number, message.operation, message.body))
    cluster.run(45.0)
    assert documents(cluster) == before
    assert counted(cluster, "orders_taken") == taken
    restarted = members[0]
    cluster.restart(restarted)
    cluster.run(30.0)
    before = documents(cluster)
    for number, (peer, message) in enumerate(envelopes):
        if peer.node == restarted.node:
            send_messages(cluster, relaying, restarted, Request(80_000 + number, message.operation, message.body))
    cluster.run(30.0)
    assert documents(cluster)[:2] == before[:2]
    assert restarted.agent is not None
    assert restarted.agent.counters["orders_taken"] == 0
    assert cluster.hosts


# A local agent that tampers with the answers that it relays


Tampering = Callable[[list[Mapping[str, Any]]], list[Mapping[str, Any]]]


def tampered_operator(cluster: Cluster, host: Host, tampering: Tampering, operation: str) -> Operator:
    """Return an operator whose local agent applies ``tampering`` to the answers to ``operation``."""
    relayed = 0

    def ask(operation_asked: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        nonlocal relayed
        answers = list(asked(cluster, host, operation_asked, arguments))
        relayed += operation_asked == "relay"
        is_target = operation_asked == "relay" and relayed % 2 == (operation == "hello")
        yield from (tampering(answers) if is_target else answers)

    return operator_with(cluster, host, ask)


def operator_with(cluster: Cluster, host: Host, ask: AskAgent) -> Operator:
    """Return the cluster's operator on ``host``, with ``ask`` standing in for the local agent."""
    return Operator(
        load=lambda: cluster.operator_key,
        entropy=random.Random(1).randbytes,
        wall_s=lambda: host.wall_offset_s + cluster.clock.now,
        ask=ask,
    )


def flipped(answer: Mapping[str, Any], index: int) -> Mapping[str, Any]:
    sealed = bytearray(base64.b64decode(answer["sealed"]))
    sealed[index % len(sealed)] ^= 1
    return {"sealed": base64.b64encode(bytes(sealed)).decode()}


TAMPERINGS: dict[str, Tampering] = {
    "changed": lambda answers: [flipped(answers[0], 30), *answers[1:]],
    "changed at the end": lambda answers: [*answers[:-1], flipped(answers[-1], -1)],
    "invalid base64": lambda answers: [{"sealed": "?"}],
    "wrong type": lambda answers: [{"sealed": 7}],
    "twice": lambda answers: [*answers, answers[0]],
    "nothing": lambda answers: [],
    "unencrypted": lambda answers: [{"state": "whole", "name": "shop"}],
    "malformed error": lambda answers: [{"error": {"code": "ok", "message": 5}}],
}


@pytest.mark.long
@pytest.mark.parametrize("operation", ["hello", "status"])
@pytest.mark.parametrize("tampering", TAMPERINGS)
def test_a_tampered_response_is_rejected(tampering: str, operation: str) -> None:
    cluster, _, others = two_members(1, app(2, resilience=2))
    operator = tampered_operator(cluster, others[0], TAMPERINGS[tampering], operation)
    with pytest.raises(CommandError) as refused:
        list(operator.command(ops.STATUS, {"app": "shop"}))
    assert refused.value.code in (ErrorCode.INTERNAL, ErrorCode.UNAVAILABLE)


@pytest.mark.long
def test_a_redirect_to_another_deployment_is_detected() -> None:
    """The local agent returns the members of another deployment of the same operator."""
    cluster = settled(cluster_of(8, 1), app(2, resilience=2))
    settled(cluster, app(2, name="test", resilience=2), cluster.hosts[3])
    cluster.run(60.0)
    relaying = next(host for host in cluster.hosts if not host.storage.load().documents)
    before = documents(cluster)

    def ask(operation: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        if operation == "remove":
            (found,) = asked(cluster, relaying, "holders", {"app": "shop"})
            raise CommandError(ErrorCode.ELSEWHERE, "", "", found)
        yield from asked(cluster, relaying, operation, arguments)

    with pytest.raises(CommandError) as refused:
        list(operator_with(cluster, relaying, ask).command(ops.REMOVE, {"app": "test"}))
    assert refused.value.code in (ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE)
    assert documents(cluster) == before


# Volunteers and former members


@pytest.mark.long
@seeds
def test_a_call_reveals_only_requirements_and_uninvited_nodes_get_nothing(seed: int) -> None:
    tap, safety = Tap(), Safely(CANARY.encode(), *FORMS)
    cluster = cluster_of(8, seed)
    cluster.watch(tap, safety)
    spec = app(2, name=f"{CANARY}-app", resilience=2, image=CANARY, environment=(("A", CANARY),))
    settled(cluster, planted(spec))
    cluster.run(60.0)
    id = cluster.answer(cluster.hosts[0], "status", {"app": spec.name})["id"]
    outside = [host for host in cluster.hosts if id not in host.storage.load().documents]
    assert len(outside) == 6
    assert not [host for host in outside if host.content_store.stored or host.files.laid]
    calls = [call for host in outside for call in tap.to(host) if isinstance(call, CallForVolunteers)]
    assert calls
    for call in calls:
        assert all(isinstance(needed, Requirement) for needed in call.requirements)
        assert CANARY not in repr(call)
    assert id not in [
        message.deployment for host in outside for message in tap.to(host) if isinstance(message, DOCUMENT_MESSAGES)
    ]
    assert safety.violations == []


@pytest.mark.long
@seeds
def test_a_member_that_left_is_sent_no_further_changes(seed: int) -> None:
    tap = Tap()
    cluster = settled(cluster_of(5, seed), app(5, resilience=2))
    cluster.run(5.0)
    leaving = cluster.hosts[2]
    former = document_of(leaving)
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 2}})
    cluster.run(60.0)
    gone = [host for host in cluster.hosts if not host.storage.load().documents]
    assert gone
    left = gone[0]
    cluster.watch(tap)
    members = [host for host in cluster.hosts if host not in gone]
    cluster.answer(members[0], "scale", {"app": "shop", "services": {"web": 1}})
    id = id_of(members[0])
    for member in members:
        send_messages(
            cluster,
            left,
            member,
            Behind(id, 0),
            Sync(id, 0, b""),
            *(Sync(id, 0, c) for c in former.replica.changes_since(())),
        )
    cluster.run(40.0)
    received = list(tap.to(left))
    assert any(isinstance(message, Dismissed) for message in received)
    assert not [message for message in received if isinstance(message, DOCUMENT_MESSAGES)]


@pytest.mark.long
@pytest.mark.parametrize(
    "report", [{"containers": [1]}, {"reasons": 1}, {"trouble": b"x"}, {"containers": [{"slot": "web/1", "ports": 1}]}]
)
def test_a_malformed_report_from_one_member_does_not_break_status(report: Mapping[str, Any]) -> None:
    cluster = settled(cluster_of(2, 1), app(3))
    host, liar = cluster.hosts
    tap = Tap()
    cluster.watch(tap)
    number = cluster.post(host, "status", {"app": "shop"})
    (request,) = [message for message in tap.to(liar) if isinstance(message, Request)]
    cluster.pause(liar)
    send_messages(cluster, liar, host, Response(request.id, 0, True, msgpack.packb(report)))
    cluster.run(2.0)
    (reply,) = host.replies[number]
    assert json.loads(json.dumps(reply.item))["name"] == "shop"


@pytest.mark.long
def test_events_of_a_deployment_are_visible_only_on_its_members() -> None:
    tap = Tap()
    cluster, members, others = two_members(1, app(2, resilience=2))
    cluster.watch(tap)
    for host in cluster.hosts:
        seen = [dict(item) for item in cluster.operator(host).command(ops.EVENTS, {})]
        about = {item["deployment"] for item in seen if item.get("deployment")}
        assert about == ({"shop"} if host in members else set())
        assert any(item.get("kind") == "member" for item in seen)
    assert told(cluster, "order") == []
    assert not [message for message in tap.to(others[0]) if isinstance(message, Response) and b"shop" in message.body]
