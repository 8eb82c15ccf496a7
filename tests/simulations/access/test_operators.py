"""Tests for operator keys: authorized operators can run commands through any node, and non-members see no data."""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.replay_guard import WINDOW_S
from gary.core.agent import Agent
from gary.core.io.effects import Effect
from gary.core.messaging.messages import Response
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.spec import Constraint, Spec, to_json
from simulations.cluster import Cluster, Watcher
from simulations.content.placeholders import FORMS, edited
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, Tap, app, cluster_of, deployed, planted, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
OTHER = KeyPair(b"another operator's key, 32 bytes")
CANARIES = {"name": "canaryname", "image": "canaryimage", "value": "canaryvalue", "command": "canarycommand"}

COMMANDS: list[tuple[str, Mapping[str, Any]]] = [
    ("status", {}),
    ("promises", {}),
    ("endpoints", {}),
    ("scale", {"services": {"web": 3}}),
    ("release", {"slot": "web/1"}),
    ("logs", {}),
    ("events", {}),
    ("grant", {"operator": f"{'0' * 64}:{'0' * 32}"}),
    ("remove", {}),
]


def canary_app(replicas: int = 2) -> Spec:
    return app(
        replicas,
        name=CANARIES["name"],
        resilience=2,
        image=CANARIES["image"],
        command=(CANARIES["command"],),
        environment=(("SECRET", CANARIES["value"]),),
        constraints=(Constraint("node.labels.zone", False, "z2"),),
    )


def two_members(seed: int, spec: Spec, *watchers: Watcher) -> tuple[Cluster, list[Host], list[Host]]:
    """Return a cluster of six hosts that runs ``spec``, its two members, and the other hosts."""
    cluster = cluster_of(6, seed)
    cluster.watch(*watchers)
    settled(cluster, spec)
    cluster.run(60.0)
    members = [host for host in cluster.hosts if host.agent is not None and host.agent.deployments]
    assert len(members) == 2
    return cluster, members, [host for host in cluster.hosts if host not in members]


def commands(cluster: Cluster, host: Host, key: KeyPair, operation: str, arguments: Mapping[str, Any]) -> list[Any]:
    return list(cluster.operator(host, key).command(OPERATIONS[operation], arguments))


def refusal(cluster: Cluster, host: Host, key: KeyPair, operation: str, arguments: Mapping[str, Any]) -> CommandError:
    with pytest.raises(CommandError) as refused:
        commands(cluster, host, key, operation, arguments)
    return refused.value


def documents(cluster: Cluster) -> list[object]:
    """Return a snapshot of all documents, in memory and on disk, and of the running containers."""
    live = [host.agent for host in cluster.live() if host.agent is not None]
    held = [(id, d.document.replica.heads()) for agent in live for id, d in sorted(agent.deployments.items())]
    return [held, cluster.started(), [host.storage.load().documents for host in cluster.hosts]]


def counted(cluster: Cluster, what: str) -> int:
    return sum(host.agent.counters[what] for host in cluster.live() if host.agent is not None)


def told(cluster: Cluster, kind: str) -> list[str]:
    return [e.message for host in cluster.live() if host.agent for e in host.agent.events if e.kind == kind]


# Relaying nodes


@pytest.mark.long
@seeds
def test_a_relay_neither_sees_nor_stores_the_data_that_it_forwards(seed: int) -> None:
    safety = Safely(*(word.encode() for word in CANARIES.values()), *FORMS)
    cluster = cluster_of(6, seed)
    cluster.watch(safety)
    settled(cluster, planted(canary_app()))
    cluster.run(60.0)
    relaying = cluster.hosts[5]
    assert relaying.labels["zone"] == "z2"
    name = CANARIES["name"]
    for operation, arguments in COMMANDS[:3]:
        assert name in str(cluster.answer(relaying, "status", {"app": name}))
        assert cluster.answer(relaying, operation, {"app": name, **arguments})
    assert [row["name"] for row in cluster.answer(relaying, "ps")["deployments"]] == [name, "secret.token"]
    # Any member may answer, and one that has only been a witness has no events for the deployment.
    events = [item for _ in range(8) for item in cluster.operator(relaying).command(ops.EVENTS, {"app": name})]
    assert any(item.get("deployment") == name for item in events)
    assert deployed(cluster, relaying, edited(planted(canary_app(3)), "2"))["generation"] == 2
    assert cluster.answer(relaying, "scale", {"app": name, "services": {"web": 4}})["generation"] == 3
    cluster.answer(relaying, "grant", {"app": name, "operator": cluster.operator(relaying, OTHER).credential(name)})
    assert relaying.agent is not None
    assert relaying.agent.counters["requests_refused"] == 0
    assert not relaying.agent.deployments
    assert not {word for word in CANARIES.values() if word.encode() in memory(relaying.agent)}
    assert not [form for form in FORMS if form in memory(relaying.agent)]
    assert (relaying.content_store.stored, relaying.files.laid) == ({}, {})
    member = next(host.agent for host in cluster.live() if host.files.laid)
    assert any(form in memory(member) for form in FORMS)
    assert all(word.encode() in memory(member) for word in CANARIES.values()), "the search finds what is there"
    assert safety.violations == []


@pytest.mark.long
@seeds
def test_a_non_member_is_not_sent_the_spec_when_the_members_are_unreachable(seed: int) -> None:
    safety = Safely(*(word.encode() for word in CANARIES.values()))
    cluster, members, others = two_members(seed, canary_app(), safety)
    for host in members:
        cluster.kill(host)
    cluster.run(10.0)
    refused = refusal(cluster, others[0], cluster.operator_key, "deploy", {"spec": to_json(canary_app(3))})
    assert refused.code is ErrorCode.UNAVAILABLE
    assert others[0].agent is not None
    assert CANARIES["name"].encode() not in memory(others[0].agent)
    assert safety.violations == []


@pytest.mark.long
def test_no_agent_remembers_the_settings_or_secrets_of_a_removed_application() -> None:
    cluster = settled(cluster_of(3, 1), planted(canary_app()))
    forms = [*FORMS, CANARIES["value"].encode(), CANARIES["command"].encode()]
    assert all(any(form in memory(host.agent) for host in cluster.hosts) for form in forms[::2])
    for name in (CANARIES["name"], "secret.token"):
        cluster.answer(cluster.hosts[0], "remove", {"app": name})
        cluster.run(60.0)
    assert not [(host.name, form) for host in cluster.hosts for form in forms if form in memory(host.agent)]


def memory(root: object) -> bytes:
    """Return all strings and bytes that are reachable from ``root``, excluding modules and classes."""
    seen: set[int] = set()
    found: list[bytes] = []
    waiting = [root]
    while waiting:
        value = waiting.pop()
        if id(value) in seen or isinstance(value, ModuleType | type):
            continue
        seen.add(id(value))
        if isinstance(value, str | bytes | bytearray):
            found.append(value.encode() if isinstance(value, str) else bytes(value))
        waiting.extend(_reached(value))
    return b"\0".join(found)


def _reached(value: object) -> Iterator[object]:
    if isinstance(value, FunctionType):
        yield from (cell.cell_contents for cell in value.__closure__ or ())
        yield value.__defaults__
    else:
        yield from gc.get_referents(value)


def test_the_scope_checker_detects_data_that_reaches_a_relaying_node() -> None:
    cluster = cluster_of(3, 1)
    safety = Safely(CANARIES["name"].encode())
    cluster.watch(safety)
    with pytest.raises(CommandError):
        list(cluster.operator(cluster.hosts[0])._agent.stream(ops.STATUS, {"app": CANARIES["name"]}))
    assert "an API reply of n0 reveals" in safety.pop()


def test_the_scope_checker_lets_a_node_name_the_deployment_that_it_was_about_to_create() -> None:
    cluster, spec = cluster_of(4, 1), app(1, name=CANARIES["name"], resilience=1)
    cluster.watch(safety := Safely(spec.name.encode()))
    for host in cluster.hosts:
        list(cluster.operator(host)._agent.stream(ops.HOLDERS, {"app": spec.name}))
    settled(cluster, spec).run(2.0)
    late = next(host for host in cluster.hosts if not host.agent.deployments)
    for violations in (0, 1):  # The second time, the client knows better.
        with pytest.raises(CommandError):
            list(cluster.operator(late)._agent.stream(ops.DEPLOY, {"spec": to_json(spec)}))
        assert len(safety.violations) == violations
    assert "reveals" in safety.pop()


# Authorization


@pytest.mark.long
@seeds
def test_an_unauthorized_key_is_refused_for_every_command_and_named_in_the_error(seed: int) -> None:
    cluster, members, others = two_members(seed, app(2, resilience=2))
    before = documents(cluster)
    for operation, arguments in COMMANDS:
        refused = refusal(cluster, others[0], OTHER, operation, {"app": "shop", **arguments})
        assert refused.code is ErrorCode.REFUSED
        assert OTHER.public.hex() in refused.message
        assert "gary grant" in refused.hint
        cluster.run(10.0)
    spec = to_json(app(5, resilience=2))
    assert refusal(cluster, others[0], OTHER, "deploy", {"spec": spec}).code is ErrorCode.REFUSED
    assert documents(cluster) == before
    assert counted(cluster, "orders_refused") == 2 * (len(COMMANDS) + 1)
    refusals = told(cluster, "order")
    assert refusals
    assert all(OTHER.public.hex() in message for message in refusals)
    (answer,) = commands(cluster, others[0], OTHER, "ps", {})
    assert (answer["deployments"], len(answer["withheld"])) == ([], 1)
    assert cluster.answer(members[0], "status", {"app": "shop"})["state"] == "whole"


@pytest.mark.long
@seeds
def test_repeated_refusals_do_not_flood_the_event_log(seed: int) -> None:
    cluster, _, others = two_members(seed, app(2, resilience=2))
    for _ in range(50):
        refusal(cluster, others[0], OTHER, "status", {"app": "shop"})
    assert counted(cluster, "orders_refused") == 100
    assert len(told(cluster, "order")) <= 4


@seeds
def test_a_granted_key_is_authorized_until_it_is_revoked(seed: int) -> None:
    cluster, _, others = two_members(seed, app(2, resilience=2))
    credential = cluster.operator(others[0], OTHER).credential("shop")
    cluster.answer(others[1], "grant", {"app": "shop", "operator": credential})
    cluster.run(1.0)
    assert commands(cluster, others[0], OTHER, "status", {"app": "shop"})[0]["state"] == "whole"
    assert commands(cluster, others[0], OTHER, "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: runs(cluster, 1), 10.0)
    commands(cluster, others[0], OTHER, "grant", {"app": "shop", "operator": credential, "revoke": True})
    cluster.run(1.0)
    assert refusal(cluster, others[0], OTHER, "status", {"app": "shop"}).code is ErrorCode.REFUSED
    assert told(cluster, "grant")


@pytest.mark.long
@seeds
def test_the_only_key_can_be_revoked_only_through_the_socket_of_a_member(seed: int) -> None:
    cluster, members, others = two_members(seed, app(2, resilience=2))
    own = {"app": "shop", "operator": cluster.operator_key.public.hex(), "revoke": True}
    refused = refusal(cluster, others[0], cluster.operator_key, "grant", own)
    assert refused.code is ErrorCode.REFUSED
    assert "only key" in refused.message
    cluster.answer(members[0], "grant", own)
    cluster.run(1.0)
    assert refusal(cluster, others[0], cluster.operator_key, "status", {"app": "shop"}).code is ErrorCode.REFUSED
    assert cluster.answer(members[1], "status", {"app": "shop"})["state"] == "whole"


@pytest.mark.long
@seeds
def test_a_deployment_without_operators_accepts_commands_only_through_its_members_sockets(seed: int) -> None:
    cluster = cluster_of(5, seed)
    number = cluster.post(cluster.hosts[0], "deploy", {"spec": to_json(app(2, resilience=2))})
    assert cluster.run_until(lambda: bool(cluster.hosts[0].replies[number]), 10.0)
    cluster.run(60.0)
    members = [host for host in cluster.hosts if host.storage.load().documents]
    outside = next(host for host in cluster.hosts if host not in members)
    assert refusal(cluster, outside, cluster.operator_key, "status", {"app": "shop"}).code is ErrorCode.REFUSED
    assert cluster.answer(members[0], "scale", {"app": "shop", "services": {"web": 3}})
    credential = cluster.operator(members[0]).credential("shop")
    cluster.answer(members[0], "grant", {"app": "shop", "operator": credential})
    cluster.run(1.0)
    assert cluster.answer(outside, "status", {"app": "shop"})


@pytest.mark.long
@pytest.mark.parametrize(
    "given", ["", "x", "0" * 64, f"{'0' * 64}:", f"{'0' * 63}g:{'0' * 32}", f"{'A' * 64}:{'0' * 32}"]
)
def test_an_invalid_credential_is_not_granted(given: str) -> None:
    cluster = settled(cluster_of(3, 1), app(2))
    reply = cluster.command(cluster.hosts[0], "grant", {"app": "shop", "operator": given})
    assert reply.error is not None
    assert reply.error["error"]["code"] == "bad_request"  # type: ignore[index]


@pytest.mark.long
@seeds
def test_grants_survive_compaction_restarts_and_the_loss_of_the_granting_node(seed: int) -> None:
    cluster = settled(cluster_of(5, seed, changes_per_epoch=20), app(3))
    credential = cluster.operator(cluster.hosts[0], OTHER).credential("shop")
    cluster.answer(cluster.hosts[0], "grant", {"app": "shop", "operator": credential})
    for replicas in (4, 5, 6, 5, 4, 3, 4, 5):
        cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": replicas}})
        assert cluster.run_until(lambda count=replicas: runs(cluster, count), 20.0)  # type: ignore[misc]
        cluster.run(2.0)
    assert counted(cluster, "epochs_begun")
    cluster.kill(cluster.hosts[0])
    for host in cluster.live():
        cluster.restart(host)
    assert cluster.run_until(lambda: runs(cluster, 5), 30.0)
    cluster.run(5.0)
    for host in cluster.live():
        assert commands(cluster, host, OTHER, "status", {"app": "shop"})[0]["state"] == "whole"


@pytest.mark.long
@seeds
def test_following_events_continues_after_a_long_idle_period(seed: int) -> None:
    cluster, members, others = two_members(seed, app(2, resilience=2))
    number = cluster.post(members[0], "events", {"app": "shop", "follow": True})
    cluster.run(60.0)
    past = len(members[0].replies[number])
    credential = cluster.operator(others[0], OTHER).credential("shop")
    for host in members:
        cluster.answer(host, "grant", {"app": "shop", "operator": credential})
        cluster.run(1.0)
    received = [reply.item for reply in members[0].replies[number][past:]]
    assert [item["node"] for item in received if item.get("kind") == "grant"] == [host.node for host in members]


@pytest.mark.parametrize("comes_back", [True, False])
@seeds
def test_peers_stop_sending_events_to_a_follower_that_failed_or_restarted(seed: int, comes_back: bool) -> None:
    cluster = cluster_of(3, seed)
    follower, sender, _ = cluster.hosts
    cluster.post(follower, "events", {"follow": True})
    cluster.run(5.0)
    tap = Tap()
    cluster.watch(tap)

    def emit_event(agent: Agent, now: float) -> list[Effect]:
        agent.here.events.tell("test", "something happened")
        return agent.here.take_effects()

    def is_event_sent() -> bool:
        tap.sent.clear()
        cluster.act(sender, emit_event)
        return any(isinstance(message, Response) for message in tap.to(follower))

    assert is_event_sent()
    if comes_back:
        cluster.restart(follower)
    else:
        cluster.kill(follower)
    cluster.run(20.0)
    is_event_sent()  # A restarted node replies to the first event that it is no longer following.
    cluster.run(1.0)
    assert not is_event_sent()


# Clocks and restarts


@pytest.mark.long
@seeds
def test_an_operator_with_a_wrong_clock_gets_an_error_that_says_so(seed: int) -> None:
    cluster, members, others = two_members(seed, app(2, resilience=2))
    others[0].wall_skew_s = -WINDOW_S - 60
    refused = refusal(cluster, others[0], cluster.operator_key, "status", {"app": "shop"})
    assert "6 minutes ago" in refused.message
    assert "clock" in refused.hint
    others[0].wall_skew_s = WINDOW_S - 5
    assert cluster.answer(others[0], "status", {"app": "shop"})
    assert cluster.answer(members[0], "status", {"app": "shop"})


@pytest.mark.long
@seeds
def test_another_member_answers_when_one_is_dead_or_has_just_restarted(seed: int) -> None:
    cluster, members, others = two_members(seed, app(2, resilience=2))
    cluster.restart(members[0])
    assert cluster.answer(others[0], "status", {"app": "shop"})
    cluster.kill(members[0])
    assert cluster.answer(others[0], "status", {"app": "shop"})
