"""The oracle of the command sequences notices each kind of wrong result, also when a bug in Gary causes it."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from gary.core.deployments.generations import registers
from gary.core.deployments.status import problems
from tests.simulations.deploy.command_sequences import sequence
from tests.simulations.deploy.command_sequences.oracle import Command, false_reports, faults
from tests.simulations.deploy.command_sequences.random_steps import RandomSteps

START = Command("start", {}, {"web": {1}, "db": {1}})


def command(text: str, *seen: Command, **settings: int) -> Command:
    writes: dict[str, set[object]] = {name: {value} for name, value in settings.items()}
    return Command(text, writes, writes, {START, *seen}, {START, *seen})


def test_commands_for_different_settings_must_both_be_in_effect() -> None:
    both = [command("a", web=2), command("b", db=2)]
    assert not list(faults([START], both, {"web": 2, "db": 2}, []))
    assert len(list(faults([START], both, {"web": 1, "db": 2}, []))) == 2
    assert list(faults([START], both, {"web": 1, "db": 2}, both[:1])), "a report is no excuse for the old value"


def test_a_command_must_beat_one_that_it_had_seen() -> None:
    both = [first := command("a", web=2), command("b", first, web=3)]
    assert not list(faults([START], both, {"web": 3}, []))
    assert list(faults([START], both, {"web": 2}, both[1:]))
    assert list(false_reports(both, [first]))


@pytest.mark.parametrize("winner", [0, 1])
def test_either_of_two_rivals_may_win_if_the_other_is_reported(winner: int) -> None:
    both = [command("a", web=2), command("b", web=3)]
    loser, found = both[1 - winner], {"web": 2 + winner}
    assert not [*faults([START], both, found, [loser]), *false_reports(both, [loser])]
    assert list(faults([START], both, found, [])) == [f"{loser.text} is lost in silence: web is {2 + winner}"]


def test_a_command_that_has_timed_out_may_or_may_not_be_in_effect() -> None:
    unsure = replace(command("a", web=2), asks={}, has_succeeded=False)
    assert [bool(list(faults([START], [unsure], {"web": value}, []))) for value in (1, 2, 3)] == [False, False, True]


def test_a_row_that_disappears_without_a_restore_is_noticed() -> None:
    it = sequence.Sequence(3, 1)
    it.deploy(0, {"db": 1}, "v1")
    it.settle()
    (db,) = it.cluster.containers()
    db.host.data.contents["shop_v1"] = ()
    with pytest.raises(AssertionError, match="has lost the rows"):
        it.wait(1.0)


BUGS = {
    "no command is overridden": (registers, "_rivals", lambda *_: (), "lost in silence"),
    "a loser is no problem": (problems, "_of_overrides", lambda _: (), "lost in silence"),
    "one head wins whole": (registers, "_winner", lambda heads, key: heads[0], "nothing has replaced|no rival"),
    "new volumes have no priority": (registers, "_turn", lambda *_: 0, "db.volume is v\\d+, but"),
}


@pytest.mark.soak
@pytest.mark.parametrize("bug", BUGS)
def test_the_sequences_find_a_bug_in_the_merge(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    *replacement, finding = BUGS[bug]
    monkeypatch.setattr(*replacement)
    monkeypatch.setattr(sequence, "SETTLE_LIMIT_S", 40.0)
    for seed in range(300):
        try:
            RandomSteps(seed).run()
        except AssertionError as error:
            if re.search(finding, str(error)):
                print(f"{bug}: seed {seed}: {error}")
                return
    pytest.fail(f"no sequence has found that {bug}")
