"""Run operator commands in a simulation, and record their outcomes for the checkers."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.client.operator import Operator
from gary.core.io.effects import Effect, Reply
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol.operations import OPERATIONS
from gary.spec import Origin, Pin, from_json
from gary.transfer.base import Content, Ticket
from simulations.cluster import Cluster, reply_items
from simulations.content.image_builder import ImageBuilder
from simulations.content.images import LOGIN
from simulations.content.placeholders import blobs_of
from simulations.host import Host

_NEXT_S = 0.001
"""The delay between a reply and the client's next request."""
_MAYBE_DONE = (ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE, ErrorCode.INTERNAL)

Items = Sequence[Mapping[str, Any]]


@dataclass(slots=True, eq=False)
class IssuedCommand:
    """The record of one operator command.

    - ``answered_s``: when its last reply arrived. If None, the command may or may not have taken effect.
    - ``reply``: the last item of its reply, if it has succeeded.
    - ``was_no_op``: the receiving node already saw the requested state, so it sent no change to its peers.
    - ``was_deferred``: the deploy takes effect only after the deployment's nodes have been upgraded.
    - ``clock_skew_s``: the largest clock skew between two hosts at the time of this or any earlier command. Earlier
      ones count because a generation dated in the future also moves all later generations of its deployment.
    """

    operation: str
    app: str
    arguments: Mapping[str, Any]
    host: str
    at_s: float
    answered_s: float | None = None
    error: CommandError | None = None
    was_no_op: bool = False
    was_deferred: bool = False
    clock_skew_s: float = 0.0
    reply: Mapping[str, Any] = field(default_factory=dict)

    @property
    def is_acknowledged(self) -> bool:
        return self.answered_s is not None and self.error is None

    @property
    def is_over(self) -> bool:
        """Whether the command's outcome is final. One that timed out or failed in transit may still take effect."""
        return self.answered_s is not None and (self.error is None or self.error.code not in _MAYBE_DONE)

    @property
    def is_rejected(self) -> bool:
        """Whether the command has failed without an effect. A node that fails to leave may have given up its data."""
        return self.is_over and self.error is not None and self.operation != "leave"


class CommandExecution:
    """Executes one operator command against the agent on ``host``, as the CLI would.

    A command sends several requests in sequence, and ``Operator`` blocks on each. Blocking is impossible inside a
    virtual-time event, so the command is run again from the start after each reply, with the same entropy and clock. It
    repeats its requests, gets the recorded replies, and proceeds by one request.

    A deploy pins the declared ``images``. An upload counts as a request, and ``uploaded`` is called when it finishes.
    """

    def __init__(
        self,
        cluster: Cluster,
        host: Host,
        operation: str,
        arguments: Mapping[str, Any],
        entropy: str,
        images: Mapping[str, Pin],
        uploaded: Callable[[int], None],
    ) -> None:
        self.host = host
        self._cluster = cluster
        self._operation = operation
        # The operator insists, so that both sides of a partition create data.
        self._arguments = {**arguments, "new_data": True} if operation == "deploy" else arguments
        self._entropy = entropy
        self._images = images
        spec = from_json(arguments["spec"]) if operation == "deploy" else None
        self._blobs = blobs_of(spec) if spec else ()
        self._uploaded = uploaded
        self._wall_s = host.wall_offset_s + cluster.clock.now
        self._answers: list[Sequence[Reply]] = []
        self.asked = 0

    def go_on(self) -> Items | CommandError | None:
        """Run the command with the replies so far. Return its outcome, or None if it has sent another request."""
        recorded = iter(self._answers)
        operator = Operator(
            load=lambda: self._cluster.operator_key,
            entropy=random.Random(self._entropy).randbytes,
            wall_s=lambda: self._wall_s,
            ask=partial(self._ask, recorded),
        )
        try:
            if self._images or self._blobs:
                return [operator.deploy(self._arguments, self._local_artifacts(recorded))]
            return list(operator.command(OPERATIONS[self._operation], self._arguments))
        except CommandError as error:
            return error
        except _NotAnsweredYet:
            return None

    def answered(self) -> Items | CommandError | None:
        """Record the reply to the last request, and continue the command."""
        self._answers.append(self.host.replies.pop(self.asked))
        return self.go_on()

    def _local_artifacts(self, recorded: Iterator[Sequence[Reply]]) -> LocalArtifacts:
        built = {name: pin for name, pin in self._images.items() if pin.origin is Origin.LOCAL}
        logins = {name: LOGIN for name, pin in self._images.items() if pin.origin is Origin.PRIVATE}
        return LocalArtifacts(
            partial(self._upload, recorded), lambda line: None, logins, built, frozenset(built), self._blobs
        )

    def _upload(self, recorded: Iterator[Sequence[Reply]], node: NodeId, ticket: Ticket, content: Content) -> None:
        replies = next(recorded, None)
        if replies is None:
            self.asked = self._cluster.post_upload(self.host, ticket, content, self._uploaded)
            raise _NotAnsweredYet
        list(reply_items(replies))

    def _ask(
        self, recorded: Iterator[Sequence[Reply]], operation: str, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        replies = next(recorded, None)
        if replies is None:
            self.asked = self._cluster.post(self.host, operation, arguments)
            raise _NotAnsweredYet
        yield from reply_items(replies)


class _NotAnsweredYet(Exception):
    """Interrupts a command that has just sent a request and must wait for the reply."""


class CommandObserver(Protocol):
    """An observer that is called when an operator command is issued and when its last reply arrives."""

    def given(self, order: IssuedCommand) -> None: ...

    def told(self, order: IssuedCommand) -> None: ...


@dataclass
class CommandLog:
    """Issues the operator commands of a simulation run, and records them in order."""

    cluster: Cluster
    witness: CommandObserver | None = None
    builder: ImageBuilder | None = None
    given: list[IssuedCommand] = field(default_factory=list)
    _clock_skew_s: float = 0.0
    _waiting: dict[int, tuple[CommandExecution, IssuedCommand]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.cluster.driver.watch(Reply, self._on_reply)

    def give(self, host: Host, operation: str, app: str, arguments: Mapping[str, Any]) -> IssuedCommand:
        """Issue an operator command on ``host``, whose agent must be running, and return its record."""
        clocks = [other.wall_skew_s for other in self.cluster.live()]
        self._clock_skew_s = max(self._clock_skew_s, max(clocks, default=0.0) - min(clocks, default=0.0))
        order = IssuedCommand(
            operation, app, arguments, host.name, self.cluster.clock.now, clock_skew_s=self._clock_skew_s
        )
        entropy = f"order {self.cluster.seed} {len(self.given)}"
        execution = CommandExecution(
            self.cluster, host, operation, arguments, entropy, self._images(order), self._answered
        )
        self.given.append(order)
        if self.witness is not None:
            self.witness.given(order)
        self._proceed(execution, order, execution.go_on())
        return order

    def of(self, app: str) -> Sequence[IssuedCommand]:
        return [order for order in self.given if order.app == app]

    def _images(self, order: IssuedCommand) -> Mapping[str, Pin]:
        if self.builder is None or order.operation != "deploy":
            return {}
        return self.builder.images_of(from_json(order.arguments["spec"]))

    def _on_reply(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, Reply) and effect.last:
            self.cluster.clock.after(_NEXT_S, self._answered, effect.command)

    def _answered(self, number: int) -> None:
        if number in self._waiting:
            execution, order = self._waiting.pop(number)
            self._proceed(execution, order, execution.answered())

    def _proceed(self, execution: CommandExecution, order: IssuedCommand, outcome: Items | CommandError | None) -> None:
        if outcome is None:
            self._waiting[execution.asked] = (execution, order)
            return
        order.answered_s = self.cluster.clock.now
        if isinstance(outcome, CommandError):
            order.error = outcome
        elif outcome:
            order.reply = outcome[-1]
            order.was_no_op = _reports_no_change(outcome[-1])
            order.was_deferred = bool(outcome[-1].get("waits_for"))
        if self.witness is not None:
            self.witness.told(order)


def _reports_no_change(item: Mapping[str, Any]) -> bool:
    changes = item.get("changes", ())
    return bool(changes) and all(change["action"] == "keep" for change in changes)
