"""The protocol keeps its invariants in every state of bounded models, and loses one when a rule is removed."""

from __future__ import annotations

import inspect
from types import ModuleType
from typing import NamedTuple

import pytest

from gary.core.replication.failover import protocol, vote_wait
from tests.gary.core.replication import model
from tests.gary.core.replication.model import Budget, Model

LEASES = Model(Budget(elections=1), rounds=1)
LATE = Model(Budget(elections=1), has_late_messages=True)
HANDOVER = Model(Budget(elections=1, handovers=1), rounds=2)
LATE_HANDOVER = Model(Budget(elections=1, handovers=1), has_late_messages=True)
TWO_ELECTIONS = Model(Budget(elections=2))
COPIES = Model(Budget(elections=1, snapshots=1), has_data=True, has_timers=False)
FOURTH_NODE = Model(Budget(elections=1, changes=1), nodes="ABCD", wanted=("ABD",))
GROWTH = Model(Budget(elections=1, changes=1), voters="A", wanted=("ABC",))
SHRINKING = Model(Budget(elections=1, changes=1), wanted=("",))
SHRINKING_AND_HANDOVER = Model(Budget(elections=1, changes=1, handovers=1), wanted=("",))
ONE_VOTER = Model(Budget(elections=1, handovers=1), voters="A", has_data=True)
FORCE_AND_ELECTION = Model(Budget(elections=1, forces=1))
TWO_FORCES = Model(Budget(forces=2), nodes="AB", voters="A", has_data=True)
SHUTDOWNS = Model(Budget(elections=1, shutdowns=2))
SHUTDOWNS_AND_HANDOVER = Model(Budget(elections=1, shutdowns=2, handovers=1), has_timers=False)
LONE_HEALS = Model(Budget(lone_heals=2), nodes="AB", voters="A", has_data=True)
LONE_HEAL_AND_FORCE = Model(Budget(lone_heals=1, forces=1), nodes="AB", voters="A", has_data=True)
FOUR = Model(Budget(elections=1), nodes="ABCD", voters="ABCD")
FOUR_TO_THREE = Model(Budget(elections=1, changes=1), nodes="ABCD", voters="ABCD", wanted=("ABC",))
FOUR_TO_ONE = Model(Budget(elections=1, changes=1), nodes="ABCD", voters="ABCD", wanted=("",))
FIVE = Model(Budget(elections=1), nodes="ABCDE", voters="ABCDE")
FIVE_TO_FOUR = Model(Budget(elections=1, changes=1), nodes="ABCDE", voters="ABCDE", wanted=("ABCD",), candidates="E")
THREE_TO_FIVE = Model(Budget(elections=1, changes=1), nodes="ABCDE", wanted=("ABCDE",), candidates="B")
HOLDER = Model(Budget(elections=1), nodes="ABCD", holders="D")
HOLDER_AND_RIVAL = Model(Budget(elections=2, changes=1), nodes="ABC", voters="A", holders="C", wanted=("AB",))
HOLDER_AND_SHRINKING = Model(Budget(elections=1, changes=1), nodes="ABCD", holders="D", wanted=("",))
HOLDER_OF_ONE_VOTER = Model(Budget(elections=2), nodes="AB", voters="A", holders="B")

MODELS = {
    "leases": (LEASES, 983),
    "late messages": (LATE, 795),
    "a handover": (HANDOVER, 12186),
    "a handover with late messages": (LATE_HANDOVER, 3505),
    "two elections": (TWO_ELECTIONS, 9212),
    "copies": (COPIES, 13840),
    "a fourth node": (FOURTH_NODE, 21370),
    "growth": (GROWTH, 3228),
    "shrinking": (SHRINKING, 3610),
    "shrinking and a handover": (SHRINKING_AND_HANDOVER, 9724),
    "one voter": (ONE_VOTER, 2284),
    "force and an election": (FORCE_AND_ELECTION, 8075),
    "two forces": (TWO_FORCES, 4344),
    "shutdowns": (SHUTDOWNS, 3616),
    "shutdowns and a handover": (SHUTDOWNS_AND_HANDOVER, 5964),
    "lone heals": (LONE_HEALS, 9962),
    "a lone heal and a force": (LONE_HEAL_AND_FORCE, 19265),
    "four voters": (FOUR, 1404),
    "from four voters to three": (FOUR_TO_THREE, 31158),
    "from four voters to one": (FOUR_TO_ONE, 31896),
    "five voters": (FIVE, 6824),
    "from five voters to four": (FIVE_TO_FOUR, 24562),
    "from three voters to five": (THREE_TO_FIVE, 41585),
    "a holder that is no voter": (HOLDER, 1076),
    "such a holder, growth and two elections": (HOLDER_AND_RIVAL, 47812),
    "such a holder and shrinking": (HOLDER_AND_SHRINKING, 19362),
    "the holder of a single voter": (HOLDER_OF_ONE_VOTER, 215),
}
"""With their numbers of states. A changed number can mean that a step has become impossible."""
QUICK_MODELS = {"leases", "late messages", "one voter", "shutdowns", "four voters", "a holder that is no voter"}
QUICK_MUTATIONS = {
    "a voter does not wait",
    "a voter ignores an older copy",
    "a vote is not stored",
    "an election needs two of four",
    "only voters stand",
    "a lone heal is an ordinary force",
}

TWO_HOMES = "two unfenced homes"
TWICE = "a term or version is used twice"
BELOW = "a start below the minimum"
STUCK = "nobody serves"
LINEAGE = "a wrong lineage"
UNAWARE = "voters that were down replace the home"
DEPOSED = "a lone node deposes the home"
RETURNS = "a replaced home returns"
HALF = ">= len(each) for each in self.voters"
MAJORITY = "> len(each) for each in self.voters"


class Mutation(NamedTuple):
    """Replacing ``old`` with ``new`` in ``module`` causes ``violation`` within ``bounds``."""

    old: str
    new: str
    bounds: Model
    violation: str
    module: ModuleType = protocol


WAIT_MUTATIONS = {
    name: Mutation(old, new, LEASES, TWO_HOMES, vote_wait)
    for name, (old, new) in {
        "a request for a lease begins no wait": ("self.ends_at = self.leases_end_at =", "self.leases_end_at ="),
        "a promotion ignores the last request": ("self.ends_at = self.leases_end_at =", "self.ends_at ="),
        "a restart ends the wait": ("if has_booted else WAIT_S", "if has_booted else 0"),
        "a boot ends the wait": ("BOOT_WAIT_S if", "0 if"),
        "a promotion ignores a restart": (
            "self.leases_end_at = now + WAIT_S\n        # ",
            "self.leases_end_at = now  # ",
        ),
        "an election does not wait": ("is_due(self.ends_at) and ", ""),
        "a promotion does not wait": (" and is_due(self.leases_end_at)", ""),
        "a short wait replaces a longer one": ("max(self.ends_at, until)", "until"),
        "a query from any home ends the wait": (" and len(after.record.all_voters) == 1", ""),
    }.items()
}
"""The waits that prevent two homes. ``tests/simulations/replication/test_vote_waits.py`` removes the others."""
QUICK_MUTATIONS |= WAIT_MUTATIONS.keys()

MUTATIONS = {
    "a voter grants to an old term": Mutation("None if voter.term > term else ", "", LEASES, TWO_HOMES),
    "a vote is not stored": Mutation("return replace(voter, term=election.term)", "return voter", LEASES, STUCK),
    "a record lowers the term": Mutation("max(voter.term, record.term)", "record.term", TWO_ELECTIONS, TWO_HOMES),
    "an old record is adopted": Mutation("record.rank <= voter.record.rank:", "False:", LATE, STUCK),
    "the grantee is not stored": Mutation("replace(voter, grantee=term.candidate)", "voter", TWO_ELECTIONS, TWO_HOMES),
    "a lease needs no grants": Mutation(" and record.has_half(grants)", "", LEASES, TWO_HOMES),
    "a lease needs two of five": Mutation(">= len(each) for", ">= len(each) - 1 for", FIVE, TWO_HOMES),
    "a lease needs three of four": Mutation("record.has_half(grants)", "record.has_majority(grants)", FOUR, STUCK),
    "an election needs two of four": Mutation("record.has_majority({", "record.has_half({", FOUR, TWO_HOMES),
    "only voters stand": Mutation("(self.home, *self.holders) and", "(self.home,) and", HOLDER, STUCK),
    "a home that is no voter cannot stand again": Mutation(
        "(self.home, *self.holders) and", "self.holders and", HOLDER, STUCK
    ),
    "the holder of a single voter stands": Mutation(
        " and len(self.all_voters) > 1", "", HOLDER_OF_ONE_VOTER, TWO_HOMES
    ),
    "a home leaves another node as the only voter": Mutation("max(new, old, key=len)", "old", HOLDER_AND_RIVAL, STUCK),
    "a home steps down while it still serves": Mutation(
        "state = state.update(index, timers=(), has_no_fence=False)",
        "state = state.update(index, has_no_fence=False)",
        LEASES,
        TWO_HOMES,
        model,
    ),
    **WAIT_MUTATIONS,
    "a timer starts when it is activated": Mutation(
        "Timer(None, waiting=waiting)", "Timer(None)", LEASES, TWO_HOMES, model
    ),
    "a group grows without a fence": Mutation(
        "fenced = state.update(index, has_no_fence=False)", "fenced = state", GROWTH, TWO_HOMES, model
    ),
    "a voter does not wait": Mutation("has_waited or is_released", "True", LEASES, TWO_HOMES),
    "a voter votes in a lower term": Mutation("election.term <= voter.term or ", "", TWO_ELECTIONS, TWO_HOMES),
    "a voter ignores an outdated record": Mutation(
        " or election.record.rank < voter.record.rank", "", SHRINKING, TWO_HOMES
    ),
    "a voter ignores an older copy": Mutation(
        "copy is not None and election.copy < copy", "False", COPIES, "a voter had a newer copy"
    ),
    "a node with live data votes": Mutation(
        "    if voter.live is not None and not (voter.is_home and candidate == voter.node):\n"
        "        return None\n"
        "    if copy is not None and ",
        "    if voter.live is None and copy is not None and ",
        LEASES,
        TWO_HOMES,
    ),
    "a home cannot vote for itself": Mutation(
        " and not (voter.is_home and candidate == voter.node)", "", LEASES, STUCK
    ),
    "a candidate ignores the terms of others": Mutation("voter.attempt, heard)", "voter.attempt)", LEASES, STUCK),
    "a candidate ignores the minimum": Mutation(
        "not accepts_loss and not reaches_minimum(record, copy)", "False", COPIES, BELOW
    ),
    "a candidate needs no majority": Mutation(
        "not election.record.has_majority({voter.node, *election.votes})", "False", LEASES, TWO_HOMES
    ),
    "a candidate skips its own vote": Mutation(
        "vote(voter, election, newest, has_waited=has_waited) is None", "False", LEASES, TWO_HOMES
    ),
    "a lease needs only the new voters": Mutation(HALF, HALF + "[-1:]", SHRINKING, TWO_HOMES),
    "a lease needs only the old voters": Mutation(HALF, HALF + "[:1]", GROWTH, TWO_HOMES),
    "an election needs only the new voters": Mutation(MAJORITY, MAJORITY + "[-1:]", GROWTH, TWO_HOMES),
    "an election needs only the old voters": Mutation(MAJORITY, MAJORITY + "[:1]", SHRINKING, TWO_HOMES),
    "a change has one step": Mutation("voters=(*record.voters, wanted)", "voters=(wanted,)", FOURTH_NODE, TWO_HOMES),
    "a change does not wait for a lease": Mutation(
        "(leased.term, leased.voters) != (record.term, record.voters) or ", "", SHRINKING, TWO_HOMES
    ),
    "a revision keeps the version": Mutation("version=record.version + 1))", "version=record.version))", COPIES, TWICE),
    "a handover removes the other voters": Mutation(
        "if record.all_voters == {voter.node} else", "if True else", Model(Budget(elections=2, handovers=1)), TWO_HOMES
    ),
    "a handover keeps the minimum": Mutation("minimum=final, ", "", ONE_VOTER, BELOW),
    "force does not count": Mutation("voter.term.force + 1", "1", TWO_FORCES, TWICE),
    "force does not name the node": Mutation("+ 1), voter.node,", '+ 1), "",', TWO_FORCES, TWO_HOMES),
    "a shutdown is not stored": Mutation("was_down=True", "was_down=False", SHUTDOWNS, UNAWARE),
    "a shutdown affects no vote": Mutation("election.awaits_home and voter.awaits_home", "False", SHUTDOWNS, UNAWARE),
    "any message makes up for a shutdown": Mutation(" and sender == voter.record.home", "", SHUTDOWNS, UNAWARE),
    "one shutdown prevents elections": Mutation(
        "election.awaits_home and voter.awaits_home", "(election.awaits_home or voter.awaits_home)", SHUTDOWNS, STUCK
    ),
    "shutdowns prevent a promotion": Mutation(" and not election.accepts_loss", "", SHUTDOWNS, STUCK),
    "shutdowns prevent a handover": Mutation(" and not self.record.successor", "", SHUTDOWNS_AND_HANDOVER, STUCK),
    "a lone heal is an ordinary force": Mutation("0 if is_provisional else 1", "1", LONE_HEALS, DEPOSED),
    "a home overrules more than lone heals": Mutation(
        " or not rival.term.is_provisional", "", LONE_HEAL_AND_FORCE, RETURNS
    ),
    "a lone heal overrules another": Mutation(" or own.term.is_provisional", "", LONE_HEALS, RETURNS),
    "a home overrules a lone heal from later data": Mutation(
        "rival.ancestors[-1:]", "rival.ancestors", LONE_HEAL_AND_FORCE, RETURNS
    ),
    "lineage ignores where a term ended": Mutation(" and earlier.sequence <= end.sequence", "", COPIES, LINEAGE),
    "lineage follows the order of copies": Mutation(
        "earlier.term == end.term and earlier.sequence <= end.sequence", "earlier <= end", COPIES, LINEAGE
    ),
}


def _case(name: str, *, is_quick: bool) -> object:
    return pytest.param(name, marks=() if is_quick else pytest.mark.soak)


def explore_mutation(mutation: Mutation) -> int:
    source = inspect.getsource(mutation.module)
    mutant = ModuleType(mutation.module.__name__)
    exec(source.replace(mutation.old, mutation.new), vars(mutant))
    modules = {each: mutant if each is mutation.module else each for each in (model, protocol, vote_wait)}
    return int(modules[model].Explorer(mutation.bounds, modules[protocol], modules[vote_wait]).explore())


@pytest.mark.parametrize("name", [_case(name, is_quick=name in QUICK_MODELS) for name in MODELS])
def test_the_invariants_hold_in_every_state(name: str) -> None:
    bounds, states = MODELS[name]

    assert model.Explorer(bounds).explore() == states


@pytest.mark.parametrize("name", [_case(name, is_quick=name in QUICK_MUTATIONS) for name in MUTATIONS])
def test_an_invariant_breaks_if(name: str) -> None:
    with pytest.raises(AssertionError, match=MUTATIONS[name].violation):
        explore_mutation(MUTATIONS[name])


def test_each_mutation_matches_one_place() -> None:
    sources = {module: inspect.getsource(module) for module in (protocol, vote_wait, model)}

    assert [name for name, each in MUTATIONS.items() if sources[each.module].count(each.old) != 1] == []
