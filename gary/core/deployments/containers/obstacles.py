"""Decide whether a container may start on this node, and why not. No IO.

``RULES`` lists the conditions, and the first one that applies is the obstacle. A slot's promise shows that obstacle,
and ``launch_gate`` lets no container be created or started while it has one. So the reason and the decision agree.

To add a condition, add a rule. Give it the widest purposes that fit, and put it behind the rules whose reasons help a
user more. The rules run in every evaluation of a slot that waits, so they must be cheap and must change nothing.
They read only ``launch_facts``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, Flag, auto

from gary.core.access.trust.hold_texts import ON_HOLD
from gary.core.deployments.containers.dependencies import awaited_before_start, awaited_filler, awaited_stop
from gary.core.deployments.containers.launch_facts import LaunchFacts
from gary.core.deployments.node_interface import MissingContent
from gary.core.deployments.volumes.data_check import LostData
from gary.core.deployments.volumes.data_moves import awaits_switch
from gary.core.deployments.volumes.home_nodes import uses_data
from gary.model.reasons import Reason, ReasonCode, waiting_for


class Purpose(Flag):
    """What the node is about to do with a container."""

    REPLICA = auto()
    """Start the container that a slot's promise names, whether it is new, kept or has exited."""
    SCHEDULED_RUN = auto()
    """Begin a run of a scheduled job. Its container then starts as a ``REPLICA``."""
    START_FIRST = auto()
    """Start a slot's new container beside the old one, which has already waited for all that the slot needs."""
    ONE_OFF = auto()
    """Create or start a container of ``gary run``, or of the command that claims a floating address."""
    TAKE_OVER = auto()
    """Create a slot's container while Docker Compose still serves."""
    REPLACEMENT = auto()
    """Create a slot's new container while the old one runs."""
    UPDATE = auto()
    """Stop a slot's old container for the new one."""
    KEEP = auto()
    """Keep a slot that needs no start. An obstacle offers it to other nodes at most, and never stops it (rule 5)."""

    SLOT = REPLICA | SCHEDULED_RUN
    START = SLOT | START_FIRST | ONE_OFF
    LAUNCH = START | TAKE_OVER | REPLACEMENT


class ObstacleCode(Enum):
    ENGINE_DOWN = auto()
    ON_HOLD = auto()
    NOT_ISOLATED = auto()
    DECLINED = auto()
    NO_RANGE = auto()
    CONTENT = auto()
    DATA = auto()
    TAKE_OVER = auto()
    DEPENDENCY = auto()
    NETWORK = auto()
    EXPELLED = auto()
    PAUSED = auto()
    DATA_ARRIVING = auto()
    UNSYNCED = auto()
    UNCHECKED = auto()
    """No rule applies, and the gate's last look at the host has no result yet."""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a container may not start.

    ``is_failing``: waiting is not expected to end it. ``may_move``: the slot may go to another node.
    ``is_shown``: users see the reason. Otherwise they have a better one, or the wait is not worth a write (rule 6).
    """

    code: ObstacleCode
    reason: Reason
    is_failing: bool = False
    may_move: bool = False
    is_shown: bool = True


@dataclass(frozen=True, slots=True)
class Rule:
    """One condition. ``find`` returns the reason if it applies, or a ``MissingContent`` that also grades it."""

    code: ObstacleCode
    purposes: Purpose
    find: Callable[[LaunchFacts], str | Reason | MissingContent | None]
    is_failing: bool = False
    may_move: bool = False
    is_shown: bool = True


def _engine_down(facts: LaunchFacts) -> str:
    return "the container engine is down" if facts.is_engine_down else ""


def _not_isolated(facts: LaunchFacts) -> str:
    is_exposed = facts.service.is_isolated and not facts.state.original
    return "it has the settings of the original, and the duplicate is no longer isolated" if is_exposed else ""


def _failing_content(facts: LaunchFacts) -> MissingContent | None:
    return lack if (lack := facts.missing_content) and lack.is_failing else None


def _failing_data(facts: LaunchFacts) -> MissingContent | None:
    return lack if facts.missing_content is None and (lack := facts.missing_data) and lack.is_failing else None


def _slot_on_hold(facts: LaunchFacts) -> str:
    """A replica that was running during the hold is restarted as usual."""
    is_held = facts.is_on_hold and (facts.service.schedule or not facts.ran_on_hold)
    return waiting_for("other nodes to accept this node's certificate; see 'gary doctor'") if is_held else ""


def _take_over(facts: LaunchFacts) -> str:
    if not facts.state.take_over:
        return ""
    error = facts.take_over_error
    return waiting_for("the take-over from Docker Compose" + (error and f": {error}"))


def _unchecked_needs(facts: LaunchFacts) -> str:
    if facts.has_unchecked_files:
        return waiting_for("a check of the hosts' files")
    return waiting_for("a check of the host's addresses") if facts.has_unchecked_address else ""


def _awaited_here(facts: LaunchFacts) -> str:
    state, containers = facts.state, facts.containers
    return awaited_filler(state, facts.own, containers) or awaited_stop(state, facts.slot, containers)


def _expelled(facts: LaunchFacts) -> str:
    return "the node was expelled from the cluster" if facts.is_expelled else ""


def _paused(facts: LaunchFacts) -> str:
    return "the slot must stay stopped for now" if facts.is_paused else ""


def _data_arriving(facts: LaunchFacts) -> str:
    is_arriving = awaits_switch(facts.state, facts.view.node, facts.slot)
    return waiting_for("a move that may replace its data") if is_arriving else ""


def _unsynced(facts: LaunchFacts) -> str:
    return "" if facts.is_synced_with_all else waiting_for("the changes of the other members")


def _may_belong_elsewhere(facts: LaunchFacts) -> str:
    """A slot uses another service's data, and a member that has not synced yet may know its location."""
    return _unsynced(facts) if not facts.state.data.has_data(facts.slot) and uses_data(facts.state, facts.slot) else ""


RULES = (
    Rule(ObstacleCode.ENGINE_DOWN, Purpose.LAUNCH, _engine_down, is_failing=True),
    Rule(ObstacleCode.ON_HOLD, Purpose.ONE_OFF, lambda f: ON_HOLD if f.is_on_hold else "", is_failing=True),
    Rule(ObstacleCode.NOT_ISOLATED, Purpose.LAUNCH, _not_isolated, is_failing=True),
    # Another node may do better, so these come before every wait.
    Rule(ObstacleCode.DECLINED, Purpose.LAUNCH | Purpose.UPDATE | Purpose.KEEP, lambda f: f.objection, may_move=True),
    Rule(ObstacleCode.DECLINED, Purpose.UPDATE, lambda f: f.missing_address or f.missing_files, may_move=True),
    Rule(ObstacleCode.NO_RANGE, Purpose.SLOT, lambda f: f.range_conflict, may_move=True),
    Rule(ObstacleCode.CONTENT, Purpose.SLOT, _failing_content, may_move=True),
    Rule(ObstacleCode.DATA, Purpose.SLOT, _failing_data, may_move=True),
    # Waits.
    Rule(ObstacleCode.ON_HOLD, Purpose.SLOT, _slot_on_hold),
    Rule(ObstacleCode.TAKE_OVER, Purpose.START, _take_over),
    Rule(ObstacleCode.DEPENDENCY, Purpose.SLOT, lambda f: awaited_before_start(f.state, f.view, f.own)),
    Rule(ObstacleCode.DEPENDENCY, Purpose.SLOT, _awaited_here),
    Rule(ObstacleCode.DEPENDENCY, Purpose.SLOT, lambda f: f.returning_dependency),
    Rule(ObstacleCode.NETWORK, Purpose.UPDATE, lambda f: f.lack_of_address),
    Rule(ObstacleCode.CONTENT, Purpose.UPDATE, _unchecked_needs),
    Rule(ObstacleCode.NETWORK, Purpose.LAUNCH, lambda f: f.attached.missing),
    Rule(ObstacleCode.CONTENT, Purpose.LAUNCH | Purpose.UPDATE, lambda f: f.missing_content),
    Rule(ObstacleCode.DATA, Purpose.START, lambda f: f.missing_data),
    # These come last, so that they hide no reason that is shown.
    Rule(ObstacleCode.EXPELLED, Purpose.LAUNCH, _expelled, is_shown=False),
    Rule(ObstacleCode.PAUSED, Purpose.SLOT, _paused, is_shown=False),
    Rule(ObstacleCode.DATA_ARRIVING, Purpose.SLOT, _data_arriving, is_shown=False),
    Rule(ObstacleCode.UNSYNCED, Purpose.REPLICA, _may_belong_elsewhere, is_shown=False),
    Rule(ObstacleCode.UNSYNCED, Purpose.SCHEDULED_RUN, _unsynced, is_shown=False),
)
_RULES_BY_PURPOSE = {purpose: [rule for rule in RULES if purpose in rule.purposes] for purpose in Purpose}


def _obstacle_of(rule: Rule, found: str | Reason | MissingContent) -> Obstacle:
    if isinstance(found, MissingContent):
        reason = Reason(found.reason, _reason_code(rule, found))
        return Obstacle(rule.code, reason, found.is_failing, rule.may_move or found.is_local, rule.is_shown)
    if isinstance(found, str):
        found = Reason(found, ReasonCode.WAITING_FOR_SLOT if rule.code is ObstacleCode.DEPENDENCY else ReasonCode.OTHER)
    return Obstacle(rule.code, found, rule.is_failing, rule.may_move, rule.is_shown)


def _reason_code(rule: Rule, lack: MissingContent) -> ReasonCode:
    if isinstance(lack, LostData):
        return ReasonCode.DATA_MISSING
    is_download = rule.code is ObstacleCode.CONTENT and not lack.is_failing
    return ReasonCode.WAITING_FOR_CONTENT if is_download else ReasonCode.OTHER


def obstacle(facts: LaunchFacts, purpose: Purpose) -> Obstacle | None:
    """Return the first obstacle to ``purpose``, or None if there is none. The facts of later rules are not read."""
    for rule in _RULES_BY_PURPOSE[purpose]:
        if found := rule.find(facts):
            return _obstacle_of(rule, found)
    return None
