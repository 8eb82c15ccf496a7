"""What this node knows about a group's health without asking the other members, for events, metrics and alerts."""

from __future__ import annotations

from gary.core.deployments.status.group_health import Damage, GroupHealth, awaiting_import
from gary.core.replication.group import Group


def own_health(group: Group) -> GroupHealth:
    local, late = group.local, group.late_copies
    here, store, holders = local.here, local.store, sorted(local.record.holders)
    is_home, is_wanted = local.voter.is_home, local.spec is not None
    slots = local.slots or (local.saved.store.name,)
    must_import = here.node in awaiting_import(local.state, local.id)
    error = local.host.problem() or next(filter(None, store.errors.values()), "")
    return GroupHealth(
        local.id,
        slots,
        here.node if is_home else local.record.home,
        failure=group.failure() if is_wanted else "",
        lacks_only_space=group.lacks_only_space(),
        import_errors=((here.node, error),) if must_import and error else (),
        damage=(Damage(here.node, store.damage, "check that host's disk", is_home),) if store.damage else (),
        has_copies=bool(holders),
        late=tuple(sorted(late.holders)),
        unreachable=tuple(node for node in holders if is_home and node not in here.cluster.alive),
        unplaced=late.unplaced,
        is_behind=late.lag.is_behind,
    )
