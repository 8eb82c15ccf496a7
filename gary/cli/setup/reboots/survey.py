"""Ask the hosts what they run. A host's own ``gary`` command sees the applications that it takes part in."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.cli.setup.health import Problems
from gary.cli.setup.reboots.plan import NO_OTHER_HOST, Group, Workload
from gary.cli.setup.session import Host, on_each
from gary.cli.status.what_if_facts import address_line
from gary.core.client.what_if.addresses import AddressOutcome
from gary.core.client.what_if.prediction import Outcome, live_nodes
from gary.core.replication.failover.protocol import VOTERS_MIN
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Partition

if TYPE_CHECKING:
    from gary.cli.status.loss_types import Loss, ReplicaLoss
    from gary.protocol.replies.nodes import DrainReply, NodesReply, StayingSlot
    from gary.protocol.replies.replication import CopyRow, GroupRow
    from gary.protocol.replies.status import PsReply, StatusReply


def targets_of(host: Host) -> set[str]:
    """Return the names of the cluster's hosts that can take work."""
    reply: NodesReply = host.shell.gary("nodes")
    return {row["name"] for row in live_nodes(reply["nodes"]) if row["accepting"] and not row["only_votes"]}


def is_drained(host: Host) -> bool:
    reply: NodesReply = host.shell.gary("nodes")
    return any(row["self"] and row["drained"] for row in live_nodes(reply["nodes"]))


def replicas_to_drain(host: Host) -> set[str]:
    """Return the replicas that a drain of ``host`` has yet to move or stop."""
    drain: DrainReply = host.shell.gary("drain", "--dry-run")
    return set(map(_name, drain.get("leaving", ())))


def workload_of(host: Host, groups: Sequence[Group], targets: set[str]) -> Workload:
    """``groups``: those of the whole cluster."""
    assert host.facts.agent is not None
    drain: DrainReply = host.shell.gary("drain", "--dry-run")
    loss: Loss = host.shell.gary("what-if", host.facts.agent.node)
    predicted = {_name(row): row for row in loss["replicas"]}
    leaving = [predicted[name] for name in map(_name, drain.get("leaving", ())) if name in predicted]
    ending = frozenset(_name(row) for row in leaving if row["outcome"] == Outcome.ENDS)
    stuck = {_name(row): f"{NO_OTHER_HOST}: {row['reason']}" for row in drain.get("stuck", ())}
    if not targets - {host.name}:
        stuck = dict.fromkeys(map(_name, leaving), NO_OTHER_HOST)
    with_data = {_name(row): _why_data_stays(predicted.get(_name(row))) for row in drain.get("staying", ())}
    anchored = {_name(row): row["reason"] for row in drain.get("anchored", ())}
    bound = {_name(row) for row in drain.get("staying", ()) if row.get("needs_host")}
    own = [replace(each, needs_home=not bound.isdisjoint(each.replicas)) for each in groups if each.home == host.name]
    lost = [address_line(row) for row in loss["addresses"] if row["outcome"] == AddressOutcome.LOST]
    return Workload(own, stuck | with_data | anchored, frozenset(stuck), ending, lost)


def _why_data_stays(prediction: ReplicaLoss | None) -> str:
    reason = "its data is not replicated"
    if prediction is not None and prediction["outcome"] == Outcome.MOVES:
        reason += "; if the reboot takes long, it starts on another host WITHOUT that data"
    return reason


def _name(row: StayingSlot | ReplicaLoss) -> str:
    return f"{row['application']}/{row['slot']}"


def refusal_on(host: Host, group: Group, target: str) -> str:
    """Return why ``group`` cannot move to ``target``, or an empty string. ``host`` takes part in its application."""
    try:
        host.shell.gary("move", group.name, "--to", target, "--dry-run")
    except CommandError as error:
        if error.code not in (ErrorCode.REFUSED, ErrorCode.CONFLICT):
            raise
        return error.message.removeprefix(f"{host.shell.address.name}: ")
    return ""


def groups_of(hosts: Sequence[Host]) -> list[Group]:
    """Return the groups whose data is replicated, of all applications that ``hosts`` take part in."""
    listings: list[PsReply] = on_each(hosts, lambda host: host.shell.gary("ps"))
    asked = {
        row["name"]: host
        for host, listing in zip(hosts, listings, strict=True)
        for row in listing["deployments"]
        if "replication" in row and not row.get("is_drill")
    }

    def read(host: Host) -> list[StatusReply]:
        return [host.shell.gary("status", app) for app in asked if asked[app] is host]

    statuses = (status for found in on_each(hosts, read) for status in found)
    rows = ((status["name"], row) for status in statuses for row in status.get("replication", ()))
    return sorted((_group(app, row) for app, row in rows if row["is_replicated"] and row["mode"]), key=lambda g: g.name)


def _group(app: str, row: GroupRow) -> Group:
    current = frozenset(copy["node_name"] for copy in row["copies"] if _is_current(copy))
    return Group(
        name=f"{app}/{row['slots'][0]}",
        replicas=frozenset(f"{app}/{slot}" for slot in row["slots"]),
        home=row["home"] or "",
        copies=current,
        late=frozenset(copy["node_name"] for copy in row["copies"]) - current,
        copies_wanted=row["copies_wanted"],
        voters=len(row["voters"]),
        fails_over=row["mode"] != Partition.HOLD,
    )


def _is_current(copy: CopyRow) -> bool:
    has_fault = copy["is_late"] or copy["is_damaged"] or copy["problem"]
    return copy["is_reachable"] and copy["age_s"] is not None and not has_fault


def copy_problems(hosts: Sequence[Host], before: Sequence[Group] = ()) -> Problems:
    """Return the copies that are not current, and the groups that have less protection than ``before``."""
    try:
        return dict(_copy_problems(groups_of(hosts), {group.name: group for group in before}))
    except CommandError as error:
        return {"copies": f"cannot check the copies: {error.message}"}


def _copy_problems(groups: Sequence[Group], before: Mapping[str, Group]) -> Iterator[tuple[str, str]]:
    for group in groups:
        for host in sorted(group.late):
            yield f"copy {group.name} {host}", f"the copy of {group.name} on {host} is not current"
        earlier = before.get(group.name, group)
        if len(group.copies) < (wanted := min(len(earlier.copies), group.copies_wanted)):
            yield f"copies {group.name}", f"{group.name} has {len(group.copies)} of its {wanted} copies"
        if group.fails_over and group.voters < min(earlier.voters, VOTERS_MIN):
            yield f"voters {group.name}", f"{group.name} cannot fail over yet"
