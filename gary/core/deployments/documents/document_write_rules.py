"""Check that a received change to a deployment's document only writes entries that its author may write."""

from __future__ import annotations

from crdt import Permit
from gary.core.deployments.documents.document_entries import CARRIED, EPOCH, META, decode_carried, decode_number
from gary.core.deployments.documents.fact_values import granter_of, role_in
from gary.core.deployments.documents.members import MemberRole
from gary.model.identity import NODE_ID_SIZE_BYTES, NodeId


def author_of(actor: bytes) -> NodeId:
    """Return the node id in a CRDT actor id, which is the node id plus 8 bytes that change at every agent start."""
    return actor[:NODE_ID_SIZE_BYTES].hex()


def permit(actor: bytes, name: str, key: str, before: bytes | None, after: bytes) -> str | None:
    """Return why the author of a change may not write this value to this key, or None if the write is allowed."""
    author = author_of(actor)
    owner = key.partition("/")[0]
    match name:
        case "specs":
            if before is not None:
                return "cannot overwrite a stored spec: specs are immutable"
            return (
                None
                if key.endswith("." + author)
                else "cannot write the spec of a generation that another node created"
            )
        case "meta" if key == EPOCH and decode_number(after) is None:
            return "invalid document epoch: expected a positive integer"
        case "meta" if "/" in key:
            owner = key.split("/")[1]
            return None if owner == author else "cannot write a metadata entry that belongs to another node"
        case "removed" | "meta":
            return (
                None
                if before is None or before == after
                else f"cannot change an existing {name!r} entry: it is immutable"
            )
        case "members":
            return _permit_membership(author, owner, before, after)
        case "promises":
            return None if owner == author else "cannot write another node's promise to run a replica"
        case "breaks":
            return None if owner == author else "cannot invalidate another node's promises"
        case "carried" if decode_carried(key, after) is None:
            return "invalid entry copied from an earlier epoch of the document"
        case "carried":
            return None if owner == author else "cannot store a copied entry under another node's id"
        case "verdicts":
            if before is not None:
                return "cannot overwrite a failure record: failure records are immutable"
            return None if key.split("/")[1:2] == [author] else "cannot write a failure record for another node"
        case "calling" | "releases":
            return None
        case "operators":
            return (
                None
                if granter_of(key, after) == author
                else "cannot grant or revoke an operator's access in another node's name"
            )
    return "unknown kind of document entry"


def permit_in(epoch: int) -> Permit:
    """Return the write check for a document of ``epoch``. It also checks the epoch number and copied entries."""

    def check(actor: bytes, name: str, key: str, before: bytes | None, after: bytes) -> str | None:
        if name == META and key == EPOCH and decode_number(after) != epoch:
            return "cannot change the epoch number of a document"
        if name == CARRIED:
            carried = decode_carried(key, after)
            if carried is not None and carried[1].epoch >= epoch:
                return "invalid copied entry: it must come from an earlier epoch of the document"
        return permit(actor, name, key, before, after)

    return check


def _permit_membership(author: NodeId, subject: NodeId, before: bytes | None, after: bytes) -> str | None:
    if author == subject:
        return None
    role, was = role_in(subject, after), None if before is None else role_in(subject, before)
    if role is None or (before is not None and was is None):
        return "invalid membership entry"
    if role is MemberRole.FORGOTTEN or (role is MemberRole.INVITED and was is not MemberRole.MEMBER):
        return None
    return "cannot change another node's membership in this way: only the node itself may"
