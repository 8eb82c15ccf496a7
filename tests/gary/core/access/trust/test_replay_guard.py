"""Tests that signed commands are rejected if they are replayed, too old, or meant for another node or boot epoch."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gary.core.access.trust.envelope import SignedCommand
from gary.core.access.trust.replay_guard import REMEMBERED_MAX, WINDOW_S, ReplayGuard
from gary.model.errors import CommandError, ErrorCode

NODE = "a" * 32
NOW = 1_700_000_000.0


def command(number: int = 0, *, node: str = NODE, epoch: int = 2, at_s: float = NOW) -> SignedCommand:
    return SignedCommand(b"o" * 32, "d" * 32, node, epoch, at_s, number.to_bytes(16, "big"), "status", {}, b"k" * 32)


def test_a_command_is_accepted_once() -> None:
    guard = ReplayGuard(NODE)
    guard.check(command(), 2, NOW)
    guard.take(command())
    with pytest.raises(CommandError, match="already been run, and"):
        guard.check(command(), 2, NOW)
    guard.check(command(1), 2, NOW)


def test_a_command_for_another_node_is_rejected() -> None:
    with pytest.raises(CommandError, match="another node"):
        ReplayGuard(NODE).check(command(node="b" * 32), 2, NOW)


@pytest.mark.parametrize("epoch", [1, 3])
def test_a_command_for_another_boot_epoch_is_rejected_and_may_be_retried(epoch: int) -> None:
    with pytest.raises(CommandError, match="has restarted") as refused:
        ReplayGuard(NODE).check(command(epoch=epoch), 2, NOW)
    assert refused.value.code is ErrorCode.UNAVAILABLE


@pytest.mark.parametrize(
    ("apart_s", "words"), [(WINDOW_S + 60, "6 minutes ago"), (-7200.0, "120 minutes in the future")]
)
def test_a_command_outside_the_time_window_is_rejected_with_a_hint_about_clocks(apart_s: float, words: str) -> None:
    with pytest.raises(CommandError, match=words) as refused:
        ReplayGuard(NODE).check(command(at_s=NOW - apart_s), 2, NOW)
    assert "clock" in refused.value.hint


@settings(max_examples=10)
@given(st.integers(1, 300))
def test_the_guard_is_bounded_and_evicted_commands_cannot_be_replayed(over: int) -> None:
    guard = ReplayGuard(NODE)
    for number in range(REMEMBERED_MAX + over):
        guard.take(command(number, at_s=NOW + number / 100))
    assert len(guard) == REMEMBERED_MAX
    for number in (0, over // 2, over - 1, over, REMEMBERED_MAX):
        with pytest.raises(CommandError):
            guard.check(command(number, at_s=NOW + number / 100), 2, NOW)
    with pytest.raises(CommandError, match="too old"):
        guard.check(command(10**9, at_s=NOW), 2, NOW)
    guard.check(command(10**9, at_s=NOW + (REMEMBERED_MAX + over) / 100), 2, NOW)


@pytest.mark.parametrize("wrong_s", [NOW + 86_400, NOW - 86_400])
def test_many_commands_under_a_wrong_clock_block_no_later_ones_and_stay_refused(wrong_s: float) -> None:
    guard, count = ReplayGuard(NODE), REMEMBERED_MAX + 10
    times = [begin_s + number / 100 for begin_s in (NOW, wrong_s, NOW + 3600) for number in range(count)]
    commands = [command(number, at_s=at_s) for number, at_s in enumerate(times)]
    for each in commands:
        guard.check(each, 2, each.at_s)
        guard.take(each)
    for each in commands[::97]:
        with pytest.raises(CommandError):
            guard.check(each, 2, each.at_s)
