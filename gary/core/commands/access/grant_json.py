"""The rows of ``gary grant --list``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.access.trust.ledger_entries import KeyGrant, OperatorAdmission, PatternGrant
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.members import Grant
from gary.model.preview_limits import PreviewLimits
from gary.model.roles import has_expired

if TYPE_CHECKING:
    from gary.protocol.replies.access import GrantRow, PatternGrantRow


def grant_row(here: CommandedNode, key: bytes, grant: Grant | KeyGrant) -> GrantRow:
    """A grant for the cluster without a role is shown with the role ``nodes``."""
    role, expires_s = ("nodes", 0) if isinstance(grant, OperatorAdmission) else (str(grant.role), grant.expires_s)
    return {
        "key": key.hex(),
        "name": None if isinstance(grant, OperatorAdmission) else grant.name or None,
        "role": role,
        "expires_at": expires_s or None,
        "expired": has_expired(expires_s, here.standing.expiries.time_for(expires_s, here.clock.wall_s())),
        "granted_on": here.cluster.display_name(grant.by),
    }


def pattern_grant_row(here: CommandedNode, grant: PatternGrant) -> PatternGrantRow:
    limits = grant.limits or PreviewLimits()
    return {
        **grant_row(here, grant.operator, grant),
        "pattern": grant.pattern,
        "domains": list(grant.domains),
        "limits": {"containers": limits.containers, "memory_mib": limits.memory_mib, "processes": limits.processes},
    }
