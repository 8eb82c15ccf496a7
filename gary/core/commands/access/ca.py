"""Handles ``gary ca export`` and ``gary ca import``. The CA key crosses only the socket, and the CLI encrypts it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.access.trust.ledger_entries import root_name
from gary.core.access.trust.state import RootSecret
from gary.core.commands.command import Command, failing_as
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.io.certificate_requests import CertifyGuest
from gary.model.errors import CommandError, ErrorCode
from gossip.transport import GUEST

if TYPE_CHECKING:
    from gary.protocol.replies.access import ExportCaReply, ImportCaReply

_USE_EXPORT = "use a file from 'gary ca export'"


async def export_key(here: CommandedNode, command: Command) -> ExportCaReply:
    ledger, secret = here.standing.ledger, here.standing.current_ca_key
    if secret is None:
        names = listed([here.cluster.display_name(node) for node in here.cluster.ca_key_holders()])
        hint = f"run the command on a node that holds it: {names}" if names else "bring a node that holds it online"
        raise CommandError(ErrorCode.REFUSED, "cannot export the CA key: this node does not hold it", hint)
    return {"cluster": ledger.cluster.hex(), "root": ledger.present.name, "key": secret.encode().hex()}


async def import_key(here: CommandedNode, command: Command) -> ImportCaReply:
    try:
        secret = RootSecret.decode(bytes.fromhex(command["key"]))
    except ValueError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, "cannot import the CA key: it is malformed", _USE_EXPORT) from error
    _check_importable(here, command["cluster"], secret)
    root = here.standing.ledger.present
    # Issuing a certificate shows that the TLS half of the key also belongs to this CA.
    with failing_as(ErrorCode.BAD_REQUEST, "cannot import the CA key: ", _USE_EXPORT):
        await here.tasks.io(CertifyGuest(root.certificate, secret.tls_key, GUEST))
    _check_importable(here, command["cluster"], secret)
    is_new = not here.standing.vouches
    await here.trust.import_ca_key(secret)
    if is_new:
        here.events.tell("trust", f"imported the key of the CA {root.name}")
    return {"root": root.name, "changed": is_new}


def _check_importable(here: CommandedNode, cluster: str, secret: RootSecret) -> None:
    """Raise ``CommandError`` unless ``secret`` is the key of the current CA, and this node may store it."""
    ledger, public = here.standing.ledger, secret.key.public
    if cluster != ledger.cluster.hex():
        cause, hint = "it belongs to another cluster", "run the command on a node of the cluster that exported it"
    elif not ledger.knows(public):
        cause = f"this node does not know the CA {root_name(public)}"
        hint = "import it on a node that was online when that CA was created"
    elif public != ledger.present.public:
        cause = f"the export is out of date: {root_name(public)} has been replaced by {ledger.present.name}"
        hint = "use an export that was made after the last 'gary rotate'"
    elif not here.settings.vouches:
        cause, hint = "this node has 'vouch = false'", "set 'vouch = true', restart the agent, and import again"
    else:
        return
    raise CommandError(ErrorCode.REFUSED, f"cannot import the CA key: {cause}", hint)
