"""The entries in a deployment's document about its members and its operators."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from gary.model import roles
from gary.model.identity import NodeId


class MemberRole(StrEnum):
    """A node's membership in a deployment.

    ``invited``: another member has invited it. ``member``: it has confirmed. ``left``: it has left voluntarily.
    ``forgotten``: the other members have removed it.
    """

    INVITED = "invited"
    MEMBER = "member"
    LEFT = "left"
    FORGOTTEN = "forgotten"


GONE = (MemberRole.LEFT, MemberRole.FORGOTTEN)


@dataclass(frozen=True, slots=True)
class DocumentMember:
    """A node's membership entry. ``inviter``: the node that added it. ``is_unheard``: see ``State.unheard``."""

    role: MemberRole
    inviter: NodeId
    is_unheard: bool = False


@dataclass(frozen=True, slots=True)
class Grant:
    """An operator's permission to manage the deployment.

    ``by``: the node that granted or revoked it. ``watchword``: the secret with which the operator verifies members.
    ``expires_s``: Unix time, or 0 for never. ``is_creator``: the key has created the instance with its grant for a
    pattern, which is in the ledger. That alone permits nothing. ``name``: what an admin calls the key.
    """

    is_granted: bool
    by: NodeId
    watchword: bytes
    role: roles.Role = roles.Role.ADMIN
    expires_s: int = 0
    is_creator: bool = False
    name: str = ""

    @property
    def is_limited(self) -> bool:
        return self.role is not roles.Role.ADMIN or bool(self.expires_s)
