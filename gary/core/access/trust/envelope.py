"""End-to-end encryption and signing of an operator's commands to a node, relayed by an untrusted node.

The relay can drop envelopes, and sees who communicates and how much. It cannot read, forge, reorder, replay or omit
anything unnoticed:

- A *command* is signed by the operator, then encrypted for the target node. The signature covers a unique prefix. The
  command has a random id and names the node, its current boot epoch and the time, so ``ReplayGuard`` can reject
  replays.
- The operator generates a key pair for the *responses* to each command, and sends its public key along. Responses are
  encrypted between that pair and the node's, so no other party can create one. Each has the command's id, a sequence
  number, and a flag that marks the last one.

Everything is msgpack. Decoding is strict: any input gives either a command or ``BadEnvelope``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import msgpack

from gary.core.access.trust.keys import (
    PUBLIC_SIZE_BYTES,
    SEED_SIZE_BYTES,
    SIGNATURE_SIZE_BYTES,
    BadSeal,
    KeyPair,
    is_signed,
    seal,
)
from gary.model.errors import GaryError
from gary.model.identity import NodeId, is_node_id

VERSION = 1
COMMAND_ID_SIZE_BYTES = 16
ENVELOPE_SIZE_BYTES_MAX = 2 * 1024 * 1024
ANSWER_SIZE_BYTES_MAX = 3 * 1024 * 1024
TEXT_LENGTH_MAX = 64
_ORDER_PREFIX = b"gary order\0"

Entropy = Callable[[int], bytes]
"""``entropy(n)`` returns n random bytes."""


class BadEnvelope(GaryError):
    """An encrypted command or response is invalid, meant for another key, or modified. No state has changed."""


@dataclass(frozen=True, slots=True)
class SignedCommand:
    """A command from ``operator`` (a public key) to ``node``, valid only until that node's agent restarts.

    ``boot_epoch`` identifies the agent's run. ``deployment`` is an id or a pseudonym, or empty for a cluster-wide
    command. ``at_s`` is Unix time on the operator's host. ``answers`` is the public key for encrypting the responses.
    """

    operator: bytes
    deployment: str
    node: NodeId
    boot_epoch: int
    at_s: float
    id: bytes
    operation: str
    arguments: Mapping[str, Any]
    answers: bytes


@dataclass(frozen=True, slots=True)
class AnswerItem:
    """One decrypted item of a command's response. ``lost`` is the number of items before it that did not arrive."""

    content: Mapping[str, Any]
    last: bool
    lost: int


class SentCommand:
    """The client side of a signed command: its encrypted ``envelope``, and the key that decrypts the response."""

    def __init__(
        self, command: SignedCommand, node_key: bytes, operator: KeyPair, answers: KeyPair, entropy: Entropy
    ) -> None:
        self.envelope = seal_command(command, node_key, operator, entropy)
        self._command = command
        self._channel = answers.channel(node_key)
        self._next = 0
        self.is_answered = False
        """Whether the last item of the response has arrived."""

    def open(self, sealed: bytes) -> AnswerItem:
        """Decrypt the next response item. Raises ``BadEnvelope`` if it is invalid, repeated or out of order."""
        if len(sealed) > ANSWER_SIZE_BYTES_MAX:
            raise BadEnvelope("the encrypted response is too large")
        try:
            fields = _unpacked(self._channel.open(sealed))
        except BadSeal as error:
            raise BadEnvelope(f"invalid response: {error}") from error
        match fields:
            case [bytes(id), int(sequence), bool(last), dict(content)] if _has_text_keys(content):
                pass
            case _:
                raise BadEnvelope("the decrypted response has missing or invalid fields")
        if id != self._command.id:
            raise BadEnvelope("the response belongs to a different command")
        if self.is_answered or isinstance(sequence, bool) or sequence < self._next:
            raise BadEnvelope("the response is a duplicate or out of order")
        lost = sequence - self._next
        self._next, self.is_answered = sequence + 1, last
        return AnswerItem(content, last, lost)


def sign_command(
    operator: KeyPair,
    node_key: bytes,
    *,
    deployment: str,
    node: NodeId,
    boot_epoch: int,
    at_s: float,
    operation: str,
    arguments: Mapping[str, Any],
    entropy: Entropy,
) -> SentCommand:
    """Create a signed command, encrypted for the node with the public key ``node_key``.

    Raises ``BadEnvelope`` if the key is invalid or the command is too large.
    """
    answers = KeyPair(entropy(SEED_SIZE_BYTES))
    id = entropy(COMMAND_ID_SIZE_BYTES)
    command = SignedCommand(
        operator.public, deployment, node, boot_epoch, at_s, id, operation, arguments, answers.public
    )
    return SentCommand(command, node_key, operator, answers, entropy)


def seal_command(command: SignedCommand, node_key: bytes, operator: KeyPair, entropy: Entropy) -> bytes:
    """Sign the command ``command`` and encrypt it for ``node_key``. Raises ``BadEnvelope``."""
    body: bytes = msgpack.packb(
        [
            VERSION,
            command.operator,
            command.deployment,
            command.node,
            command.boot_epoch,
            command.at_s,
            command.id,
            command.operation,
            dict(command.arguments),
            command.answers,
        ]
    )
    try:
        envelope = seal(node_key, operator.sign(_ORDER_PREFIX + body) + body, entropy)
    except BadSeal as error:
        raise BadEnvelope(f"{error}") from error
    if len(envelope) > ENVELOPE_SIZE_BYTES_MAX:
        raise BadEnvelope(f"the command is too large: {len(envelope)} bytes, the limit is {ENVELOPE_SIZE_BYTES_MAX}")
    return envelope


def open_command(envelope: bytes, node: KeyPair) -> SignedCommand:
    """Decrypt a command with this node's key and verify the operator's signature. Raises ``BadEnvelope``."""
    if len(envelope) > ENVELOPE_SIZE_BYTES_MAX:
        raise BadEnvelope("the encrypted command is too large")
    try:
        signed = node.open(envelope)
    except BadSeal as error:
        raise BadEnvelope(f"{error}") from error
    signature, body = signed[:SIGNATURE_SIZE_BYTES], signed[SIGNATURE_SIZE_BYTES:]
    command = _command(_unpacked(body))
    if not is_signed(command.operator, _ORDER_PREFIX + body, signature):
        raise BadEnvelope("the command has an invalid signature")
    return command


class AnswerSealer:
    """The node side of a signed command: encrypts the response items. Raises ``BadEnvelope`` if the key is invalid."""

    def __init__(self, command: SignedCommand, node: KeyPair, entropy: Entropy) -> None:
        self._command = command
        self._entropy = entropy
        self._sequence = 0
        try:
            self._channel = node.channel(command.answers)
        except BadSeal as error:
            raise BadEnvelope(f"{error}") from error

    def seal(self, content: Mapping[str, Any], *, last: bool) -> bytes:
        packed = msgpack.packb([self._command.id, self._sequence, last, dict(content)])
        self._sequence += 1
        return self._channel.seal(packed, self._entropy)


def _command(fields: object) -> SignedCommand:
    match fields:
        case [
            int(version),
            bytes(operator),
            str(deployment),
            str(node),
            int(boot_epoch),
            float(at_s),
            bytes(id),
            str(operation),
            dict(arguments),
            bytes(answers),
        ]:
            pass
        case _:
            raise BadEnvelope("the signed command has missing or invalid fields")
    if version != VERSION or isinstance(version, bool):
        raise BadEnvelope(f"unsupported version {version} of the signed command: expected {VERSION}")
    is_valid = (
        len(operator) == len(answers) == PUBLIC_SIZE_BYTES
        and len(id) == COMMAND_ID_SIZE_BYTES
        and len(deployment) <= TEXT_LENGTH_MAX
        and len(operation) <= TEXT_LENGTH_MAX
        and is_node_id(node)
        and not isinstance(boot_epoch, bool)
        and math.isfinite(at_s)
        and _has_text_keys(arguments)
    )
    if not is_valid:
        raise BadEnvelope("the signed command has a field with an invalid value")
    return SignedCommand(operator, deployment, node, boot_epoch, at_s, id, operation, arguments, answers)


def _unpacked(packed: bytes) -> object:
    try:
        return msgpack.unpackb(packed, strict_map_key=False)
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise BadEnvelope("invalid command or response: expected msgpack") from error


def _has_text_keys(content: Mapping[Any, Any]) -> bool:
    return all(isinstance(key, str) for key in content)
