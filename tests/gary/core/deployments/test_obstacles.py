"""Tests which obstacle keeps a container from starting, and that no launch avoids the question."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

import gary.core
from gary.core.access.trust.hold_texts import ON_HOLD
from gary.core.deployments.containers.obstacles import RULES, Obstacle, Purpose, obstacle
from gary.core.deployments.containers.obstacles import ObstacleCode as Code
from gary.core.deployments.networks.attachments import NetworkAttachments
from gary.core.deployments.node_interface import MissingContent
from gary.core.deployments.volumes.move_records import DataMove, MoveStage
from gary.core.deployments.volumes.take_over_records import TakeOver
from gary.model.reasons import Reason, ReasonCode, waiting_for
from gary.spec import Condition, Dependency, Mount, MountType, Partition, Service, Spec
from gary.spec.hooks import hook_name
from tests.simulations.support import cluster_of

VOLUME = Mount(MountType.VOLUME, "data", "/data")
HOOK = Service(
    hook_name("db", 1), image="img", mounts=(replace(VOLUME, read_only=True),), depends_on=(Dependency("cache"),)
)
"""It has a dependency, and uses the data of another service. So every rule can apply to it."""
DB = Service("db", image="img", mounts=(VOLUME,), partition=Partition.HOLD)
CACHE = Service("cache", image="img")

SLOT = Purpose.REPLICA | Purpose.SCHEDULED_RUN
CREATE = Purpose.TAKE_OVER | Purpose.REPLACEMENT
OTHER_STARTS = Purpose.START_FIRST | Purpose.ONE_OFF
LAUNCH = SLOT | OTHER_STARTS | CREATE


@pytest.fixture(scope="module")
def deployment():
    cluster = cluster_of(1, 1, has_private_networks=True)
    (host,), awaits_hook = cluster.hosts, (Dependency(HOOK.name, Condition.COMPLETED),)
    for services in (CACHE, DB), (CACHE, replace(DB, depends_on=awaits_hook), HOOK):
        assert cluster.deploy(host, Spec("shop", services, 1)).error is None
        cluster.run(5.0)
    (found,) = host.agent.deployments.values()
    return found


def facts_with(deployment, *changes):
    """Return the facts of a slot that may start, after ``changes``."""
    facts = deployment.local_slots.facts.about(deployment.state, f"{HOOK.name}/1", deployment.state.services[HOOK.name])
    assert not facts.missing_data
    assert not facts.attached.missing
    for change in changes:
        change(facts)
    return facts


def given(**values):
    return lambda facts: vars(facts).update(values)


def taking_over(facts):
    record = TakeOver(facts.state.effective.instance, facts.view.node, ())
    facts.state, facts.take_over_error = replace(facts.state, take_overs=(record,)), "no answer"


def without_dependency(facts):
    facts.own = replace(facts.own, once_healthy=False)
    facts.state = replace(facts.state, promises=(facts.own,))


def with_old_owner(facts):
    (db,) = facts.containers()["db/1"]
    facts.containers = lambda: {"db/1": [replace(db, labels=replace(db.labels, fingerprint="old"))]}


def with_arriving_data(facts):
    instance = facts.state.effective.instance
    move = DataMove("source", facts.view.node, "id", 1, instance, "", ("db/1",), (), MoveStage.STOPPED)
    facts.state = replace(facts.state, sends=(move,))


def expected(code: Code, text: str, **grades: bool) -> Obstacle:
    reason = Reason(text, ReasonCode.WAITING_FOR_SLOT) if code is Code.DEPENDENCY else Reason(text)
    return Obstacle(code, reason, **grades)


def hidden(code, reason):
    return expected(code, reason, is_shown=False)


AWAITS_CERTIFICATE = expected(
    Code.ON_HOLD, waiting_for("other nodes to accept this node's certificate; see 'gary doctor'")
)
REFUSED_ON_HOLD = expected(Code.ON_HOLD, ON_HOLD, is_failing=True)
NOT_ISOLATED = "it has the settings of the original, and the duplicate is no longer isolated"
CONDITIONS = {
    "the engine is down": (
        given(is_engine_down=True),
        {LAUNCH: expected(Code.ENGINE_DOWN, "the container engine is down", is_failing=True)},
    ),
    "the isolation has ended": (
        lambda facts: vars(facts).update(service=replace(facts.service, is_isolated=True)),
        {LAUNCH: expected(Code.NOT_ISOLATED, NOT_ISOLATED, is_failing=True)},
    ),
    "the host declines": (
        given(objection="no"),
        {LAUNCH | Purpose.UPDATE | Purpose.KEEP: expected(Code.DECLINED, "no", may_move=True)},
    ),
    "the host lacks an address": (
        given(missing_address="gone"),
        {Purpose.UPDATE: expected(Code.DECLINED, "gone", may_move=True)},
    ),
    "the host lacks files": (
        given(missing_files="empty"),
        {Purpose.UPDATE: expected(Code.DECLINED, "empty", may_move=True)},
    ),
    "the hosts' files are not checked yet": (
        given(has_unchecked_files=True),
        {Purpose.UPDATE: expected(Code.CONTENT, waiting_for("a check of the hosts' files"))},
    ),
    "its addresses are not checked yet": (
        given(has_unchecked_address=True),
        {Purpose.UPDATE: expected(Code.CONTENT, waiting_for("a check of the host's addresses"))},
    ),
    "no range is free": (given(range_conflict="taken"), {SLOT: expected(Code.NO_RANGE, "taken", may_move=True)}),
    "no host has the image": (
        given(missing_content=MissingContent("gone", is_failing=True)),
        {
            SLOT: expected(Code.CONTENT, "gone", is_failing=True, may_move=True),
            OTHER_STARTS | CREATE | Purpose.UPDATE: expected(Code.CONTENT, "gone", is_failing=True),
        },
    ),
    "this host cannot fetch the image": (
        given(missing_content=MissingContent("denied", is_failing=True, is_local=True)),
        {LAUNCH | Purpose.UPDATE: expected(Code.CONTENT, "denied", is_failing=True, may_move=True)},
    ),
    "the data is lost": (
        given(missing_data=MissingContent("lost", is_failing=True)),
        {
            SLOT: expected(Code.DATA, "lost", is_failing=True, may_move=True),
            OTHER_STARTS: expected(Code.DATA, "lost", is_failing=True),
        },
    ),
    "the node is on hold": (
        given(is_on_hold=True, ran_on_hold=False),
        {SLOT: AWAITS_CERTIFICATE, Purpose.ONE_OFF: REFUSED_ON_HOLD},
    ),
    "a scheduled job was running on hold": (
        given(is_on_hold=True, ran_on_hold=True, service=replace(HOOK, schedule="* * * * *")),
        {SLOT: AWAITS_CERTIFICATE, Purpose.ONE_OFF: REFUSED_ON_HOLD},
    ),
    "a replica was running on hold": (given(is_on_hold=True, ran_on_hold=True), {Purpose.ONE_OFF: REFUSED_ON_HOLD}),
    "Compose still serves": (
        taking_over,
        {SLOT | OTHER_STARTS: expected(Code.TAKE_OVER, waiting_for("the take-over from Docker Compose: no answer"))},
    ),
    "a dependency has not started": (
        without_dependency,
        {SLOT: expected(Code.DEPENDENCY, waiting_for("cache/1 to start"))},
    ),
    "an old version uses a hook's data": (
        with_old_owner,
        {SLOT: expected(Code.DEPENDENCY, waiting_for("db/1 to stop"))},
    ),
    "a dependency is returning": (given(returning_dependency="soon"), {SLOT: expected(Code.DEPENDENCY, "soon")}),
    "a network is full": (given(lack_of_address="full"), {Purpose.UPDATE: expected(Code.NETWORK, "full")}),
    "it has no address yet": (
        given(attached=NetworkAttachments(missing=Reason("address"))),
        {LAUNCH: expected(Code.NETWORK, "address")},
    ),
    "the image is on its way": (
        given(missing_content=MissingContent("pulling")),
        {LAUNCH | Purpose.UPDATE: Obstacle(Code.CONTENT, Reason("pulling", ReasonCode.WAITING_FOR_CONTENT))},
    ),
    "the data is on its way": (
        given(missing_data=MissingContent("opening")),
        {SLOT | OTHER_STARTS: expected(Code.DATA, "opening")},
    ),
    "the node is expelled": (
        given(is_expelled=True),
        {LAUNCH: hidden(Code.EXPELLED, "the node was expelled from the cluster")},
    ),
    "the slot is paused": (given(is_paused=True), {SLOT: hidden(Code.PAUSED, "the slot must stay stopped for now")}),
    "a move is about to replace the data": (
        with_arriving_data,
        {SLOT: hidden(Code.DATA_ARRIVING, waiting_for("a move that may replace its data"))},
    ),
    "a member may know where shared data is": (
        given(is_synced_with_all=False),
        {SLOT: hidden(Code.UNSYNCED, waiting_for("the changes of the other members"))},
    ),
    "a member may have done a scheduled run": (
        given(is_synced_with_all=False, slot="cache/1", service=CACHE),
        {Purpose.SCHEDULED_RUN: hidden(Code.UNSYNCED, waiting_for("the changes of the other members"))},
    ),
}
"""How each condition comes about, and its obstacle to each purpose. A replica shows the first one in this order."""


def expected(condition, purpose):
    return next((found for purposes, found in CONDITIONS[condition][1].items() if purpose in purposes), None)


@pytest.mark.parametrize("condition", CONDITIONS)
def test_a_condition_is_an_obstacle_to_its_purposes_and_to_no_other(deployment, condition):
    facts = facts_with(deployment, CONDITIONS[condition][0])
    assert {each: obstacle(facts, each) for each in Purpose} == {each: expected(condition, each) for each in Purpose}


def test_every_rule_has_a_condition_in_the_table(deployment):
    examples = [facts_with(deployment, change) for change, _ in CONDITIONS.values()]
    assert [rule for rule in RULES if not any(map(rule.find, examples))] == []


def test_a_replica_shows_the_earlier_of_two_obstacles(deployment):
    for pair in combinations((each for each in CONDITIONS if expected(each, Purpose.REPLICA)), 2):
        first, second = pair
        shown = second if pair == ("the data is lost", "the image is on its way") else first
        facts = facts_with(deployment, CONDITIONS[second][0], CONDITIONS[first][0])
        assert obstacle(facts, Purpose.REPLICA) == expected(shown, Purpose.REPLICA), pair


def test_an_obstacle_spares_the_work_for_later_facts(deployment):
    facts = deployment.local_slots.facts.about(deployment.state, "cache/1", CACHE)
    facts.objection = "no"
    assert obstacle(facts, Purpose.REPLICA).code is Code.DECLINED
    assert vars(facts).keys().isdisjoint({"view", "attached", "missing_content", "missing_data"})


@pytest.mark.parametrize(
    ("call", "callers"),
    [
        (r"(?<!class )\bClearance\(", {"launch_gate.py"}),
        (r"\blauncher\.launch\b", {"launch_gate.py"}),
        (r"\bengines\.launch\b", {"launcher.py"}),
        (r"\b(Create|Start)Container\b", {"effects.py", "engines.py"}),
    ],
)
def test_every_launch_passes_the_gate(call, callers):
    found = {file.name for file in Path(gary.core.__file__).parent.rglob("*.py") if re.search(call, file.read_text())}
    assert found == callers, "get a clearance from launch_gate.clear, and call its launch"
