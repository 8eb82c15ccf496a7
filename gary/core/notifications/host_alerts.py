"""Find the problems of hosts that are worth a message. No IO."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from gary.core.access.trust.hold_texts import HOLD_EFFECT
from gary.core.deployments.documents.state import State
from gary.core.deployments.status.problems import host_problems, last_overload, of_overloads
from gary.core.host.conditions import OVERLOAD_S
from gary.core.io.io_requests import DiskSpace
from gary.core.notifications.node_interface import NotifyingNode
from gary.core.notifications.notices import Alert, Kind, Subject
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.model.problem_codes import ProblemCode

LOST_S = 12.0
FAULT_S = 30.0
SATURATED_S = OVERLOAD_S + FAULT_S
"""A single slow write, as during the pull of an image, is not worth a message."""
UNSEEN_S = 60.0
"""How long an agent that has just started waits for its first news of a peer."""
PLANNED_S = 600.0
"""How long a host may stay down after an orderly shutdown."""
FREE_SHARE_MIN = 0.1
FREE_BYTES_ENOUGH = 10 * 1024**3
"""A large disk is not nearly full while it has this much room."""


def is_under_maintenance(here: NotifyingNode, node: NodeId) -> bool:
    """Whether ``node`` is drained. That does not count while it runs replicas that could not move."""
    profile = here.cluster.profile(node)
    return profile is not None and profile.is_drained and not profile.has_drain_failed


def patience_for(here: NotifyingNode, node: NodeId) -> float:
    """Return how long ``node`` may be down without an alarm."""
    profile = here.cluster.profile(node)
    is_planned = profile is not None and not profile.room.accepting and not profile.has_drain_failed
    if node in here.cluster.awaited or is_planned:
        return PLANNED_S
    return LOST_S if here.cluster.knows(node) else UNSEEN_S


def gone_nodes(here: NotifyingNode) -> frozenset[NodeId]:
    """Return the nodes that have left or were expelled, and those whose host is back with a new ID."""
    return here.cluster.left | here.losses.find_replaced()


def is_offline(here: NotifyingNode) -> bool:
    """An agent that has started on a full disk contacts no peers, so it knows nothing about them."""
    return HostFault.STATE_UNWRITABLE in here.cluster.faults.get(here.node, ())


def of_hosts(here: NotifyingNode) -> Iterator[Alert]:
    """Yield the alerts that every node can see. A host under maintenance has none."""
    cluster, gone, view = here.cluster, gone_nodes(here), here.cluster.view(State())
    is_catching_up = here.clock.now < here.swim.reconnected_at + LOST_S  # After a gap, the peers return one by one.
    for node in cluster.away():
        if node not in gone and (cluster.knows(node) or not is_offline(here)):
            detail = (
                "Other hosts take over what they can. Check its power, its network and its agent. If it is lost, "
                "give a new host its name, and add that with 'gary setup'."
            )
            title = f"{cluster.display_name(node)} is down"
            if overload := last_overload(node, view):
                title = f"{cluster.display_name(node)} is not responding{overload}"
                detail = "Other hosts take over what they can. If it does not recover by itself, reboot it."
            patience_s = math.inf if is_catching_up or is_under_maintenance(here, node) else patience_for(here, node)
            yield Alert(Subject(Kind.LOST, "", node), title, detail, "Run: gary nodes", patience_s)
    if not is_offline(here):
        yield from _of_lost_deployments(here)
    for problem in (each for node in sorted(view.overloads) for each in of_overloads(node, view, cluster.display_name)):
        subject, title = Subject(Kind.FAULT, "", problem.node, problem.code), f"{problem.title}: {problem.cause}"
        patience_s = FAULT_S if problem.code == ProblemCode.OUT_OF_MEMORY else SATURATED_S
        patience_s = math.inf if is_under_maintenance(here, problem.node) else patience_s
        yield Alert(subject, title, f"{problem.fix.capitalize()}.", "Run: gary stats", patience_s)
    for node in sorted({*view.faults, *view.unreachable}):
        name = cluster.display_name(node)
        for problem in host_problems(node, view, cluster.display_name):
            subject, title = Subject(Kind.FAULT, "", node, problem.code), f"{name} is broken: {problem.cause}"
            patience_s = math.inf if is_under_maintenance(here, node) else FAULT_S
            yield Alert(subject, title, f"On that host, {problem.fix}.", f"Run on {name}: gary doctor", patience_s)


def _of_lost_deployments(here: NotifyingNode) -> Iterator[Alert]:
    for id, nodes in here.losses.lost().items():
        names = " or ".join(map(here.cluster.display_name, nodes))
        detail = (
            f"No other host can run it, or knows its name. Bring back {names}. "
            "If that is impossible, expel each, and then deploy or restore the application."
        )
        title = f"deployment {id[:8]} is stored only on hosts that are down"
        patience_s = max(UNSEEN_S, min(patience_for(here, node) for node in nodes))
        yield Alert(Subject(Kind.LOST_DEPLOYMENT, item=id), title, detail, "Run: gary doctor", patience_s)


def of_hold(node: NodeId, name: str) -> Alert:
    title = f"{name} is on hold: other nodes reject its certificate"
    detail = f"It has missed a rotation of the CA. It {HOLD_EFFECT}."
    return Alert(Subject(Kind.REJECTED, "", node), title, detail, f"Run on {name}: gary doctor", LOST_S, is_local=True)


def of_disks(node: NodeId, name: str, disks: Sequence[DiskSpace]) -> Iterator[Alert]:
    for disk in disks:
        if disk.free_bytes < min(FREE_SHARE_MIN * disk.total_bytes, FREE_BYTES_ENOUGH):
            left, command = f"{disk.free_bytes / 1024**3:.1f} of {disk.total_bytes / 1024**3:.1f} GiB", "df -h"
        elif disk.free_files < FREE_SHARE_MIN * disk.total_files:
            left, command = f"{disk.free_files} of {disk.total_files} inodes", "df -i"
        else:
            continue
        detail = f"{disk.path} has {left} free. Make room, but do not prune volumes: they may have your data."
        title, action = f"a disk of {name} is nearly full", f"Run on {name}: {command}"
        yield Alert(Subject(Kind.DISK, "", node), title, detail, action, is_local=True)
