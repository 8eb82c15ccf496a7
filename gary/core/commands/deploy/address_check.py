"""Refuses a deploy whose new floating address a host, another machine or another application already uses.

This node probes its own LAN. Other nodes get only a salted hash of the address (rule 2). What this misses, the node
that takes the address finds with its own probe.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_all
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.holdings import HELD_HINT, held_specs
from gary.core.io.address_requests import CheckAddress
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.floating_addresses import ip_of, is_in_subnets

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import CheckAddressesReply

ASKED_MAX: Final = 64
_SALT_SIZE_BYTES: Final = 16
_OTHER_APPLICATION: Final = "another application uses it"


async def check_addresses(here: CommandedNode, id: DeploymentId, spec: Spec) -> None:
    """Raise ``CommandError`` unless the new addresses of ``spec`` are free."""
    state = held.state if (held := here.deployments.get(id)) else State()
    known = {address for service in state.services.values() for address in service.floating_addresses}
    new = {
        a: not service.address_claim for service in spec.services for a in service.floating_addresses if a not in known
    }
    for address, is_on_lan in new.items():
        _check_known(here, id, address, is_on_lan=is_on_lan)
    salt = here.random_hex(_SALT_SIZE_BYTES)
    peers = [node for node in here.cluster.alive if node != here.node]
    question = {"except": id, "salt": salt, "digests": [_digest(salt, address) for address in new]}
    replies = await ask_all(here, peers[:ASKED_MAX] if new else (), ops.CHECK_ADDRESSES, question)
    used = [reply.get("used") for reply in replies.values()]
    if address := next((each for each in new if _digest(salt, each) in used), ""):
        raise _refusal(address, _OTHER_APPLICATION)
    for address in filter(ip_of, new):
        try:
            reason = await here.tasks.io(CheckAddress(address, new[address]))
        except TaskFailed as error:
            reason = error.message
        if reason:
            raise _refusal(address, reason)


async def answer_check(here: CommandedNode, command: Command) -> CheckAddressesReply:
    """Tell another node one of its hashes that belongs to an address of an application on this node, if any does."""
    digests, salt = command["digests"], command["salt"]
    own = (_digest(salt, address) for address in _used_by_others(here, command["except"]))
    return {"used": next((each for each in own if each in digests), "")}


def _check_known(here: CommandedNode, id: DeploymentId, address: str, *, is_on_lan: bool) -> None:
    cluster, ip = here.cluster, ip_of(address)
    if address in _used_by_others(here, id):
        raise _refusal(address, _OTHER_APPLICATION)
    for member in here.swim.members():
        host = member.address.rpartition(":")[0].strip("[]").lower()
        if member.node not in cluster.left and (host == address or (ip is not None and ip_of(host) == ip)):
            raise _refusal(address, f"it is the address of node {cluster.display_name(member.node)}")
    rooms = [cluster.room(node) for node in cluster.alive]
    if is_on_lan and all(room and not is_in_subnets(address, room.abilities.subnets) for room in rooms):
        subnets = sorted({subnet for room in rooms if room for subnet in room.abilities.subnets})[:4]
        choose = f"choose a free address in {' or '.join(subnets)}; " if subnets else ""
        hint = f"{choose}for a provider's floating IP, add x-gary.claim"
        raise CommandError(ErrorCode.REFUSED, f"cannot use the address {address}: no host is in its subnet", hint)


def _used_by_others(here: CommandedNode, id: DeploymentId) -> Iterator[str]:
    for deployment in (each for each in here.deployments.values() if each.id != id):
        services = (service for spec in held_specs(deployment.state, here.cluster.alive) for service in spec.services)
        yield from (address for service in services for address in service.floating_addresses)


def _digest(salt: str, address: str) -> str:
    return hashlib.blake2b(f"{salt} {address}".encode(errors="replace"), digest_size=16).hexdigest()


def _refusal(address: str, reason: str) -> CommandError:
    hint = "choose an address that no machine has, outside the range of your DHCP server"
    if reason == _OTHER_APPLICATION:
        hint = f"choose another address, or put both applications behind one reverse proxy. {HELD_HINT}"
    return CommandError(ErrorCode.REFUSED, f"cannot use the address {address}: {reason}", hint)
