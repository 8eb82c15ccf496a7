"""The warning about copies that fall behind comes long before they are late, comes once, and ends by itself."""

from __future__ import annotations

from itertools import groupby

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gary.core.replication.home.late_copies import Lag
from gary.spec import Partition
from gary.spec.replication import Replicate
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.replication import test_replication_commands
from tests.simulations.replication.test_replication_commands import Console, events

it = test_replication_commands.it
DEFAULT = Replicate()
TITLE = "the copies of shop/web/1 are falling behind"


def states(ages_s, settings=DEFAULT):
    """Return the successive values of ``is_behind``, for one age in each second."""
    lag, seen = Lag(), []
    for now, age_s in enumerate(ages_s):
        lag.note(age_s, settings, now)
        seen.append(lag.is_behind)
    return [each for each, _ in groupby(seen)]


@given(st.lists(st.integers(11, 90), max_size=10))
@example([*[12] * 6, 30])
def test_slow_rounds_of_any_length_make_one_warning(rounds_s):
    ages_s = [age_s for round_s in rounds_s for age_s in range(round_s, 2 * round_s)]
    assert states([*range(45), *ages_s, *[5] * 61]) == [False, True, False]


@given(st.integers(1, 600))
def test_a_fixed_interval_is_no_delay(every_s):
    settings = Replicate(every_s=every_s, max_data_loss_s=3 * every_s, is_default_explicit=True)
    assert states([*range(10, 10 + every_s)] * 3, settings) == [False]


def test_a_short_delay_and_an_accepted_one_make_no_warning():
    assert states([1, *[1000] * 9, 1] * 3) == states(range(100), Replicate(max_data_loss_s=600)) == [False]


@pytest.mark.long
def test_slow_copies_show_everywhere_until_they_catch_up(it: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    it.begin(Partition.FAILOVER, replicate=DEFAULT)
    phone = Phone(it.cluster)
    with monkeypatch.context() as slow:
        slow.setattr(it.cluster.transfer_service.stores, "incremental_pull_s", 45.0)
        assert phone.next(70.0).startswith(TITLE)
        assert phone.during(150.0) == []
        assert all(TITLE in it.run(command) for command in ("ps", "status shop"))
        assert " current " not in it.run("status shop")
        status = it.json("status shop")
        assert (status["state"], [each["code"] for each in status["other_problems"]]) == ("whole", ["copies_behind"])
        findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
        assert [each["verdict"] for each in findings if each["what"] == TITLE] == ["warning"]
    assert "Resolved" in phone.until(TITLE, 300.0)
    assert it.json("status shop")["other_problems"] == []
    began, ended = (each for each in events(it.home) if each.startswith("the copies"))
    assert ("falling behind" in began, "caught up" in ended) == (True, True)


@pytest.mark.long
def test_holders_that_are_down_are_not_behind(it: Console) -> None:
    for holder in it.begin(Partition.HOLD, replicate=DEFAULT):
        it.cluster.kill(holder)
    it.cluster.run(70.0)
    assert not [each for each in events(it.home) if each.startswith("the copies")]
