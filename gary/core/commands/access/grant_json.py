"""The rows of ``gary grant --list``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.access.trust.ledger_entries import KeyGrant, OperatorAdmission
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.members import Grant
from gary.model.roles import has_expired

if TYPE_CHECKING:
    from gary.protocol.replies.access import GrantRow


def grant_row(here: CommandedNode, key: bytes, grant: Grant | KeyGrant) -> GrantRow:
    """A grant for the cluster without a role is shown with the role ``nodes``."""
    role, expires_s = ("nodes", 0) if isinstance(grant, OperatorAdmission) else (str(grant.role), grant.expires_s)
    return {
        "key": key.hex(),
        "role": role,
        "expires_at": expires_s or None,
        "expired": has_expired(expires_s, here.standing.expiries.time_for(expires_s, here.clock.wall_s())),
        "granted_on": here.cluster.display_name(grant.by),
    }
