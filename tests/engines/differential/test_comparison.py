"""The comparison finds faults although the table excuses similar facts, and the generator covers its features."""

from __future__ import annotations

import copy
import random

import pytest

from tests.engines.differential import features
from tests.engines.differential.cases import Action, Step, generate
from tests.engines.differential.comparison import Outcome, mismatches
from tests.engines.differential.differences import row_for
from tests.engines.differential.test_against_compose import SOAK_SEEDS

SITE, STATE = "s0-shop/site/index.html", "s0-shop/state/seed"
OLD, NEW, MARK = "edition-1", "edition-2", "after step 1"


def project():
    """``web`` reads ./site and writes ./state, ``db`` has a hostname, and ``import`` finishes."""
    draft = features.Draft(0, random.Random(0))
    draft.mount("web", "./site", "site")
    draft.mount("web", "./state", "state", is_written=True)
    draft.file("site/index.html")
    draft.file("state/seed")
    draft["db"]["hostname"] = "db-host"
    draft.job("import")
    return draft.project


def subjects(action, program, fact, compose, gary, *, edited="", moved=()):
    """Return the row for each mismatch between two records that differ in one fact, or None if no row excuses it."""
    before = project()
    after = copy.deepcopy(before)
    after.files.update({edited: NEW} if edited else {})
    both = {("web", "running"): ("yes",), ("db", "running"): ("yes",), ("import", "arguments"): ("finish import",)}
    records = (both | {(program, fact): tuple(value.split("|")) if value else ()} for value in (compose, gary))
    outcome = Outcome(Step(action, after), before, *records, frozenset(moved))
    return [row and row.subject for row in map(row_for, mismatches(outcome))]


FAULTS = {
    "an edit does not arrive": (Action.DEPLOY, "web", "file /m/site/index.html", NEW, OLD, {"edited": SITE}),
    "an edit replaces another service": (Action.DEPLOY, "db", "starts", "", "1", {"edited": SITE}),
    "an edit stays behind": (Action.DEPLOY, "web", "file /m/state/seed", NEW, OLD, {"edited": STATE}),
    "an edit deletes data": (Action.DEPLOY, "web", "file /m/state/web", MARK, "", {"edited": STATE}),
    "a deploy replaces an unchanged service": (Action.DEPLOY, "web", "starts", "", "1", {}),
    "a restart loses the container's files": (Action.RESTART, "web", "file /tmp/web", MARK, "", {}),
    "a finished program runs again": (Action.WAIT, "import", "starts", "", "1", {}),
    "a reboot repeats a finished program": (Action.CUT_POWER, "import", "starts", "", "1", {"moved": ["import"]}),
    "a server is not restarted": (Action.RESTART, "web", "starts", "1", "", {}),
    "a server stays down after a reboot": (Action.REBOOT, "web", "running", "yes", "", {}),
    "a server starts again and again": (Action.REBOOT, "web", "starts", "1", "5", {}),
    "a drain leaves data behind": (Action.DRAIN, "web", "file /m/state/web", MARK, "", {"moved": ["web"]}),
    "a drain restarts a service that stays": (Action.DRAIN, "db", "starts", "", "1", {"moved": ["web"]}),
    "a moved replica runs twice": (Action.DRAIN, "web", "running", "yes", "yes|yes", {"moved": ["web"]}),
    "a name does not resolve": (Action.DRAIN, "web", "call db:8000", "db 1", "", {"moved": ["web"]}),
    "a hostname is ignored": (Action.DEPLOY, "db", "hostname", "db-host", "shop-db-1", {}),
}
DIFFERENCES = {
    "default hostname": (Action.DEPLOY, "web", "hostname", "0123456789ab", "shop-web-1", {}),
    "moved replicas": (Action.DRAIN, "web", "file /tmp/web", MARK, "", {"moved": ["web"]}),
    "finished programs": (Action.DEPLOY, "import", "starts", "1", "", {}),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_no_row_excuses_a_fault(fault):
    *difference, circumstances = FAULTS[fault]
    assert subjects(*difference, **circumstances) == [None]


@pytest.mark.parametrize("subject", DIFFERENCES)
def test_a_row_excuses_its_difference(subject):
    *difference, circumstances = DIFFERENCES[subject]
    assert subjects(*difference, **circumstances) == [subject]


def test_equal_records_have_no_mismatch():
    assert subjects(Action.DEPLOY, "web", "user", "root", "root") == []


def test_a_seed_always_gives_the_same_case():
    assert generate(7) == generate(7) != generate(8)


def test_the_soak_has_each_feature_and_each_command_several_times():
    cases = [generate(seed) for seed in SOAK_SEEDS]
    used = [feature for case in cases for feature in case.features]
    actions = [step.action for case in cases for steps in case.rounds for step in steps]
    assert min(used.count(feature.__name__) for feature in features.LOCAL + features.COMMON) >= 5
    assert min(map(actions.count, (Action.RESTART, Action.STOP, Action.START, Action.SCALE, Action.MOVE))) >= 20
