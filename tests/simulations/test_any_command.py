"""Fuzz the agent's commands, as an operator and as another node.

No command may raise an exception. Each gets one final reply or an open stream, and a refused one changes nothing.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping
from functools import cache
from random import Random
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gary.core.access.trust.envelope import sign_command
from gary.core.agent import Agent
from gary.core.gossip import PEERS_S
from gary.core.io.effects import Effect
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.protocol import operations as ops
from gary.protocol.operations import Caller
from gary.storage.base import Stored
from simulations.cluster import Cluster
from tests.examples import examples
from tests.simulations.support import app, asked, cluster_of, settled

ANSWER_WAIT_S = 45.0
STREAMS = ("logs", "events", "local_logs", "local_events", "run")
NODE_OPERATIONS = {
    name for name, row in ops.OPERATIONS.items() if any(map(row.handler_for, Caller.NODE | Caller.MEMBER))
}


UNDECLARED = ("app", "deployment", "envelope", "signature", "operator", "login", "pin", "position", "id", "sought")
OPERATIONS = {
    name: (*(field.name for field in row.fields), *UNDECLARED) for name, row in sorted(ops.OPERATIONS.items())
}
OPERATIONS["none"] = UNDECLARED

_cluster: list[Cluster] = []
_entropy = Random(1).randbytes


def _idle_cluster() -> Cluster:
    """Return two nodes that run one deployment. The cluster is reused until a command changes it."""
    if not _cluster:
        _cluster.append(settled(cluster_of(2, seed=1), app(2)))
        _cluster[0].run(PEERS_S)  # Wait until the peer list is on disk.
    return _cluster[0]


def _disks(cluster: Cluster) -> list[Stored]:
    return [host.storage.load() for host in cluster.hosts]


@cache
def _plausible() -> tuple[object, ...]:
    """Return values that are valid for some argument of some operation."""
    cluster = _idle_cluster()
    agents = [host.agent for host in cluster.hosts if host.agent is not None]
    nodes, addresses = [agent.node for agent in agents], [host.address for host in cluster.hosts]
    deployments = [id for agent in agents for id in agent.deployments]
    return (*nodes, *addresses, *deployments, "shop", "web", "web/1", "1", ["web/1"], {"web": 2}, 1, 60.0, 3600, True)


_ARBITRARY = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text(max_size=8)
    | st.binary(max_size=8)
    | st.sampled_from(["x" * 600, "0" * 64, "0" * 32, "gary1.", "\ud800", "\0"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4) | st.integers(0, 3), inner),
    max_leaves=6,
)
_VALUES = st.deferred(lambda: st.sampled_from(_plausible())) | _ARBITRARY
_COMMANDS = st.sampled_from(sorted(OPERATIONS)).flatmap(
    lambda operation: st.tuples(
        st.just(operation), st.dictionaries(st.sampled_from(OPERATIONS[operation]), _VALUES, max_size=5)
    )
)
"""Operations with argument names that they accept, and values that may be invalid."""


def _check(cluster: Cluster, operation: str, before: list[Stored], finals: list[CommandError | None]) -> None:
    """Check a command's outcome. ``finals`` has the error of each final reply, or None for a success."""
    is_open = operation in STREAMS and not finals
    assert is_open or len(finals) == 1
    failed = finals[0] if finals else None
    if _disks(cluster) != before:
        assert failed is None or failed.code is ErrorCode.TIMEOUT, (
            f"a refused command changed the stored state: {failed}"
        )
        _cluster.clear()


def _ask_as_operator(operation: str, arguments: Mapping[str, Any]) -> None:
    """Send the command to the node's local API socket."""
    cluster = _idle_cluster()
    host, before = cluster.hosts[0], _disks(cluster)
    number = cluster.post(host, operation, arguments)
    cluster.run_until(lambda: any(reply.last for reply in host.replies[number]), ANSWER_WAIT_S)
    finals = [None if reply.error is None else error_in(reply.error) for reply in host.replies[number] if reply.last]
    cluster.act(host, lambda agent, now: agent.cancel(number, now))
    cluster.run(0.5)
    _check(cluster, operation, before, finals)


def _ask_as_node(operation: str, arguments: Mapping[str, Any]) -> None:
    cluster = _idle_cluster()
    (host, asker), before = cluster.hosts, _disks(cluster)
    finals: list[CommandError | None] = []

    def heard(item: Mapping[str, Any], last: bool) -> None:
        if last:
            finals.append(None)

    def ask(agent: Agent, now: float) -> list[Effect]:
        requests = agent.here.requests
        requests.ask(host.node, operation, arguments, now, timeout_s=20.0, heard=heard, failed=finals.append)
        return agent.here.take_effects()

    cluster.act(asker, ask)
    cluster.run_until(lambda: bool(finals), ANSWER_WAIT_S)
    _check(cluster, operation, before, finals)
    assert operation in NODE_OPERATIONS or None not in finals, (
        "another node got a reply to a command that is only for operators"
    )


def _ask_through_relay(operation: str, arguments: Mapping[str, Any]) -> None:
    """Relay a signed, encrypted command to a member of a deployment that authorizes the operator."""
    cluster = _idle_cluster()
    (host, relaying), before = cluster.hosts, _disks(cluster)
    assert host.agent is not None
    [deployment] = host.agent.deployments
    command = sign_command(
        cluster.operator_key,
        host.agent.here.key.public,
        deployment=deployment,
        node=host.node,
        boot_epoch=host.agent.here.boot_epoch,
        at_s=host.wall_offset_s + cluster.clock.now,
        operation=operation,
        arguments=arguments,
        entropy=_entropy,
    )
    relayed = {"node": host.node, "envelope": b64encode(command.envelope).decode(), "timeout_s": ANSWER_WAIT_S}
    finals: list[CommandError | None] = []
    try:
        for answer in asked(cluster, relaying, "relay", relayed):
            item = command.open(b64decode(answer["sealed"]))
            if item.last:
                finals.append(error_in(item.content))
    except CommandError as error:
        finals.append(error)
    except TimeoutError:
        pass
    cluster.run(0.5)
    _check(cluster, operation, before, finals)
    if not finals:
        _cluster.clear()  # The stream stays open, so the cluster cannot be reused.


@settings(max_examples=examples(150))
@given(_COMMANDS)
def test_any_command_from_an_operator_is_handled(command: tuple[str, Mapping[str, Any]]) -> None:
    _ask_as_operator(*command)


@settings(max_examples=examples(150))
@given(_COMMANDS.filter(lambda command: _can_be_encoded(command[1])))
def test_any_request_from_another_node_is_handled(command: tuple[str, Mapping[str, Any]]) -> None:
    _ask_as_node(*command)


@settings(max_examples=examples(100))
@given(_COMMANDS.filter(lambda command: _can_be_encoded(command[1])))
def test_any_relayed_signed_command_is_handled(command: tuple[str, Mapping[str, Any]]) -> None:
    _ask_through_relay(*command)


def _can_be_encoded(arguments: Mapping[str, Any]) -> bool:
    """Whether the arguments can be encoded for sending to another node."""
    try:
        msgpack.packb(arguments)
    except (ValueError, OverflowError):
        return False
    return True


@pytest.mark.parametrize(
    ("ask", "operation", "arguments"),
    [
        (_ask_as_operator, "release", {"app": "\ud800", "slot": "web/1"}),
        (_ask_as_node, "local_logs", {"service": 1, "follow": True}),
        (_ask_as_node, "local_logs", {"service": [1, None, {}], "index": {}}),
        (_ask_through_relay, "scale", {"services": {"web": 1, 0: 1}}),
        (_ask_through_relay, "logs", {"tail": -1, "service": {}, "index": [0]}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_inputs_that_once_caused_failures_are_handled(ask: Any, operation: str, arguments: Mapping[str, Any]) -> None:
    agent = _idle_cluster().hosts[0].agent
    assert agent is not None
    ask(operation, {"app": "shop", "deployment": next(iter(agent.deployments)), **arguments})
