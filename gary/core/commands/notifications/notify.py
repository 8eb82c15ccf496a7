"""Handles ``gary notify``, and the notices of other nodes. No reply or error has more of a URL than its scheme."""

from __future__ import annotations

import re
from itertools import count
from typing import TYPE_CHECKING

from gary.core.access.trust.ledger_entries import Receiver, Revocation
from gary.core.commands.access.trust import require_ca_key
from gary.core.commands.command import Command, failing_as
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.notifications.io_requests import CheckUrl, Message, SendMessage
from gary.core.tasks import TaskFailed, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import RECEIVER_NAME

if TYPE_CHECKING:
    from gary.protocol.replies.notifications import (
        AddReceiverReply,
        DeliveryRow,
        ReceiverRow,
        ReceiversReply,
        RemoveReceiverReply,
        ShareNoticesReply,
        TestReceiversReply,
    )

RECEIVERS_MAX = 8
_NONCE_SIZE_BYTES = 8
_LIST = "'gary notify list' shows the receivers"


async def add(here: CommandedNode, command: Command) -> AddReceiverReply:
    """Add a receiver. A URL that is already there changes nothing."""
    url, name, is_heartbeat = command["url"], command["name"], command["heartbeat"]
    if name is not None and not re.fullmatch(RECEIVER_NAME, name):
        raise CommandError(
            ErrorCode.BAD_REQUEST, "invalid name: expected up to 32 lowercase letters, digits and dashes"
        )
    _check_may_sign(here)
    with failing_as(ErrorCode.UNAVAILABLE, "cannot check the URL: "):
        objection = await here.tasks.io(CheckUrl(url, is_heartbeat))
    if objection:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid URL: {objection}", "see 'gary notify add --help'")
    _check_may_sign(here)
    known = here.standing.ledger.receivers().values()
    if same := next((each for each in known if (each.url, each.is_heartbeat) == (url, is_heartbeat)), None):
        return {**_row(here, same), "added": False}
    names, base = {each.name for each in known}, "heartbeat" if is_heartbeat else _scheme(url)
    if name in names:
        raise CommandError(ErrorCode.CONFLICT, f"cannot add the receiver: the name {name} is taken", _LIST)
    if len(known) >= RECEIVERS_MAX:
        raise CommandError(ErrorCode.REFUSED, f"cannot add the receiver: the limit is {RECEIVERS_MAX}", _LIST)
    name = name or next(each for n in count(1) if (each := base if n == 1 else f"{base}-{n}") not in names)
    at_s, nonce = int(here.clock.wall_s()), here.random_bytes(_NONCE_SIZE_BYTES)
    receiver, command.responder.has_acted = Receiver(name, url, is_heartbeat, here.node, at_s, nonce), True
    await wait_for(here.trust.ledger_sync.state, receiver)
    return {**_row(here, receiver), "added": True, "warnings": []}


async def receivers(here: CommandedNode, command: Command) -> ReceiversReply:
    return {"receivers": [_row(here, each) for each in _named(here, None).values()]}


async def remove(here: CommandedNode, command: Command) -> RemoveReceiverReply:
    _check_may_sign(here)
    ids, command.responder.has_acted = tuple(map(bytes.fromhex, _named(here, command["name"]))), True
    await wait_for(here.trust.ledger_sync.state, Revocation(b"", ids, here.node, int(here.clock.wall_s())))
    return {"removed": command["name"]}


async def test(here: CommandedNode, command: Command) -> TestReceiversReply:
    """Send a message, or a heartbeat, from this node to each receiver at once."""
    host = here.cluster.display_name(here.node)
    message = Message(
        "Test message", f"Notifications work. Nothing is wrong.\n\nSent by Gary on {host}", is_alarm=False
    )

    async def send(receiver: Receiver) -> DeliveryRow:
        try:
            await here.tasks.io(SendMessage(receiver.url, None if receiver.is_heartbeat else message))
        except TaskFailed as error:
            return {"name": receiver.name, "failure": error.message}
        return {"name": receiver.name, "failure": None}

    if not (chosen := _named(here, command["name"])):
        raise CommandError(ErrorCode.NOT_FOUND, "the cluster has no receivers", "add one with 'gary notify add'")
    results = await here.tasks.all_of({id: send(receiver) for id, receiver in chosen.items()})
    return {"node_name": host, "results": list(results.values())}


async def merge_notices(here: CommandedNode, command: Command) -> ShareNoticesReply:
    if here.notifications is not None and isinstance(id := command.arguments.get("sending"), str):
        here.notifications.note_sending(id)
    try:
        return {
            "accepted": here.notifications is not None and here.notifications.merge(command.asker, command["notices"])
        }
    except ValueError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error


def _check_may_sign(here: CommandedNode) -> None:
    check_not_expelled(here)
    require_ca_key(here)


def _named(here: CommandedNode, name: str | None) -> dict[str, Receiver]:
    """Return all receivers, or those with this name. Two nodes may have added one each at the same time."""
    known = sorted(here.standing.ledger.receivers().items(), key=lambda item: item[1].name)
    found = {id: each for id, each in known if name in (None, each.name)}
    if name is not None and not found:
        raise CommandError(ErrorCode.NOT_FOUND, "no receiver has that name", _LIST)
    return found


def _scheme(url: str) -> str:
    return url.partition("://")[0].lower()


def _row(here: CommandedNode, receiver: Receiver) -> ReceiverRow:
    deliveries = () if here.notifications is None else here.notifications.deliveries.values()
    return {
        "name": receiver.name,
        "scheme": _scheme(receiver.url),
        "heartbeat": receiver.is_heartbeat,
        "added_at": receiver.at_s,
        "failure": next((each.error for each in deliveries if each.receiver == receiver), "") or None,
    }
