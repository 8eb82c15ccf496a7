"""Conversations in which simpler protocols fail. A is the first home; B and C are the other voters."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.failover import protocol
from gary.core.replication.failover.protocol import Election, Position, Record, Term, Voter

FIRST = Term(0, "", 1, "A")


class Group:
    """Four nodes that know A's first record and have its first snapshot. Every wait is over, unless a call says so."""

    def __init__(self, voters: str = "ABC") -> None:
        record = Record(FIRST, 0, (frozenset(voters),))
        self.voters = {name: Voter(name, FIRST, record=record, live=FIRST if name == "A" else None) for name in "ABCD"}
        self.copies = dict.fromkeys("ABCD", Position(FIRST, 0))

    def tell(self, name: str, record: Record) -> None:
        self.voters[name] = protocol.learn(self.voters[name], record)

    def renews(self, home: str, asked: str = "") -> bool:
        record, grants = self.voters[home].record, set()
        for name in home + asked:
            self.tell(name, record)
            if granted := protocol.grant(self.voters[name], record.term):
                self.voters[name] = granted
                grants.add(name)
        return protocol.holds_lease(self.voters[home], record, grants)

    def change_voters(self, wanted: str) -> None:
        home = self.voters["A"]
        self.voters["A"] = protocol.change_voters(home, home.record, frozenset(wanted))

    def stand(self, name: str, *, accepts_loss: bool = False) -> Election | None:
        heard = max(voter.term for voter in self.voters.values())
        election = protocol.stand(self.voters[name], heard, self.copies[name], accepts_loss=accepts_loss)
        if election:
            self.voters[name] = replace(self.voters[name], attempt=election.term)
        return election

    def ask(self, election: Election | None, asked: str, *, has_waited: bool = True) -> Election:
        assert election is not None
        for name in asked:
            self.tell(name, election.record)
            voter = self.voters[name]
            self.voters[name] = protocol.vote(voter, election, self.copies[name], has_waited=has_waited) or voter
            if self.voters[name].term == election.term:
                election = replace(election, votes=election.votes | {name})
        return election

    def wins(self, election: Election, *, has_waited: bool = True) -> bool:
        name = election.term.candidate
        copy = self.copies[name]
        home = protocol.win(self.voters[name], election, copy, (copy,), has_waited=has_waited)
        self.voters[name] = home or self.voters[name]
        return home is not None

    def is_elected(self, name: str, asked: str, *, has_waited: bool = True) -> bool:
        return self.wins(self.ask(self.stand(name), asked, has_waited=has_waited), has_waited=has_waited)

    def hand_over(self, successor: str) -> None:
        self.copies["A"] = self.copies[successor] = Position(FIRST, 1)
        self.voters["A"] = protocol.hand_over(self.voters["A"], successor, 1)
        self.tell(successor, self.voters["A"].record)

    def force(self, name: str) -> None:
        self.voters[name] = protocol.force(self.voters[name], 0, (self.copies[name],))


def test_two_candidates_that_get_the_same_vote_have_different_terms_and_only_the_later_gets_a_lease() -> None:
    group = Group()
    group.voters["A"] = protocol.step_down(group.voters["A"])
    of_b, of_c = group.stand("B"), group.stand("C")
    of_b, of_c = group.ask(of_b, "A"), group.ask(of_c, "A")

    assert group.wins(of_b)
    assert group.wins(of_c)
    assert of_b.term < of_c.term
    assert not group.renews("B", "AC")
    assert group.renews("C", "A")


def test_a_candidate_with_an_outdated_list_of_voters_cannot_win() -> None:
    group = Group()
    group.change_voters("ABD")
    assert not group.renews("A", "D")
    assert group.renews("A", "B")
    group.change_voters("ABD")
    assert group.renews("A", "D")

    assert not group.is_elected("B", "C")
    assert not group.is_elected("C", "B")
    assert not group.is_elected("B", "D")


def test_a_voter_that_was_cut_off_cannot_start_below_the_minimum() -> None:
    group = Group()
    home = group.voters["A"]
    group.voters["A"] = protocol.revise(home, replace(home.record, minimum=5))
    assert group.renews("A", "C")

    assert not group.is_elected("B", "C")
    group.tell("B", group.voters["C"].record)
    assert group.stand("B") is None
    assert group.wins(group.ask(group.stand("B", accepts_loss=True), "C"))


def test_accepting_loss_does_not_override_a_voter_with_a_newer_copy() -> None:
    group = Group()
    group.copies["C"] = Position(FIRST, 1)

    assert not group.wins(group.ask(group.stand("B", accepts_loss=True), "C"))


def test_data_of_an_earlier_term_cannot_replace_a_home_that_served_and_sent_no_copy() -> None:
    group = Group()
    assert group.is_elected("B", "C")
    assert group.renews("B", "C")

    assert not group.is_elected("A", "C")
    group.tell("A", group.voters["C"].record)
    group.voters["A"] = protocol.step_down(group.voters["A"])
    group.copies["A"] = Position(FIRST, 9)
    assert group.stand("A") is None


def test_a_snapshot_taken_after_the_one_that_the_new_home_started_from_is_not_an_ancestor() -> None:
    group = Group()
    assert group.is_elected("B", "C")
    record = group.voters["B"].record

    assert protocol.descends(Position(record.term, 0), record.ancestors, Position(FIRST, 0))
    assert not protocol.descends(Position(record.term, 0), record.ancestors, Position(FIRST, 1))


def test_a_home_regains_its_lease_without_stopping_after_a_candidate_got_one_vote_and_died() -> None:
    group = Group()
    assert group.renews("A", "C")
    group.ask(group.stand("B"), "C")
    assert not group.renews("A", "C")

    assert group.is_elected("A", "C", has_waited=False)
    assert group.renews("A", "C")


def test_a_handover_needs_no_wait_and_a_racing_takeover_waits_for_the_successor() -> None:
    group = Group()
    assert group.renews("A", "BC")
    group.hand_over("B")
    group.tell("C", group.voters["A"].record)
    group.copies["C"] = group.copies["A"]
    racing = group.stand("C")

    assert group.is_elected("B", "A", has_waited=False)
    assert group.renews("B", "A")
    assert not group.wins(group.ask(racing, "AB"))


def test_the_final_snapshot_is_enough_even_if_the_minimum_passed_it_during_a_slow_handover() -> None:
    group = Group()
    home = group.voters["A"]
    group.voters["A"] = protocol.revise(home, replace(home.record, minimum=2))
    assert group.renews("A", "BC")
    group.hand_over("B")

    assert group.is_elected("B", "A", has_waited=False)


def test_the_old_home_wins_again_if_its_successor_dies() -> None:
    group = Group()
    assert group.renews("A", "BC")
    group.hand_over("B")
    assert not group.renews("A", "BC")

    assert group.is_elected("A", "C", has_waited=False)
    assert group.renews("A", "C")


def test_a_home_that_is_the_only_voter_cannot_return_after_a_handover() -> None:
    group = Group(voters="A")
    assert group.stand("B") is None
    group.hand_over("B")

    assert group.stand("A") is None
    assert group.is_elected("B", "")


def test_the_successor_of_the_only_voter_does_not_wait_even_after_a_boot() -> None:
    group = Group(voters="A")
    group.hand_over("B")

    assert group.is_elected("B", "", has_waited=False)


def test_of_two_forced_homes_one_is_deposed_on_contact() -> None:
    group = Group()
    group.force("B")
    group.force("C")
    assert group.renews("B")
    assert group.renews("C")

    group.tell("B", group.voters["C"].record)
    group.tell("C", group.voters["B"].record)
    assert group.voters["B"].is_deposed
    assert not group.renews("B")
    assert group.renews("C")


def test_a_forced_home_outranks_elections_that_it_never_heard_of() -> None:
    group = Group()
    assert group.is_elected("B", "C")
    assert group.is_elected("B", "C")
    group.force("D")

    group.tell("B", group.voters["D"].record)
    assert group.voters["B"].is_deposed


def test_a_candidate_never_uses_a_term_twice() -> None:
    group = Group()
    first, second = group.stand("B"), group.stand("B")

    assert first
    assert second
    assert first.term < second.term


def test_nobody_stands_once_replication_has_ended() -> None:
    group = Group()
    home = group.voters["A"]
    group.tell("B", protocol.revise(home, replace(home.record, is_ended=True)).record)

    assert group.stand("B") is None


NODES = st.frozensets(st.sampled_from("ABCDE"), min_size=1)


@given(NODES, NODES, NODES)
def test_a_majority_during_a_change_shares_a_voter_with_every_majority_before_and_after_it(
    old: frozenset[str], new: frozenset[str], nodes: frozenset[str]
) -> None:
    others = (old | new) - nodes

    if Record(voters=(old, new)).has_majority(nodes):
        assert not Record(voters=(old,)).has_majority(others)
        assert not Record(voters=(new,)).has_majority(others)


@given(st.lists(st.tuples(st.integers(1, 3), st.sampled_from("AB"), st.integers(0, 2)), min_size=1))
def test_records_in_any_order_leave_the_newest(ranks: list[tuple[int, str, int]]) -> None:
    voter = Voter("C")
    for number, home, version in ranks:
        voter = protocol.learn(voter, Record(Term(0, "", number, home), version))

    assert (voter.term.number, voter.record.home, voter.record.version) == max(ranks)
