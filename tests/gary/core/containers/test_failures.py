"""Tests that the saved output of a failed container is bounded, is read safely from any bytes, and is safe to print."""

from __future__ import annotations

import json
from collections import Counter
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.containers import failed_container_logs as shown
from gary.cli.terminal import print_json
from gary.core.clock import Clock
from gary.core.containers.failure_logs import LINES_MAX, SIZE_BYTES_MAX, Failures, Tail
from gary.core.host.engines import Engines
from gary.core.io.effects import Effect, Persist, ReadLogs, SetAlarm, StopLogs
from gary.core.storage import stored_records
from gary.core.storage.write_queue import WriteQueue
from gary.runtime.base import Container, ContainerState, Labels


class Host:
    """A fake host whose disk and engine respond only when the test triggers them."""

    def __init__(self) -> None:
        self.effects: list[Effect] = []
        self._runs, number, emit = count(1), count(1).__next__, self.effects.extend
        self.clock, self.queue = Clock(emit, number), WriteQueue(number, emit)
        self.engines = Engines(["docker"], number, emit, lambda kind, message: None)
        self.failures = Failures({}, self.clock, self.engines, self.queue, Counter(), number, emit, lambda id: None)

    def crash(self) -> int:
        """Report a crashed container and return the number of the log stream that reads its output."""
        labels = Labels("d", "web/1", "g", "f", "n")
        container = Container("c", "web", labels, ContainerState.EXITED, exit_code=1, started_at_s=next(self._runs))
        self.engines.observed("docker", [container], None, 0.0, "")
        self.failures.observe("d", [(container, "it ended")])
        return [effect for effect in self.effects if isinstance(effect, ReadLogs)][-1].stream


def test_an_engine_that_gives_no_output_delays_a_slot_only_until_the_timeout() -> None:
    host = Host()
    number = host.crash()
    host.failures.logged(number, ("stdout", b"begun\n"))
    assert host.failures.being_read("d") == {"web/1"}
    (timeout,) = [effect for effect in host.effects if isinstance(effect, SetAlarm)]
    host.clock.passed(timeout.alarm.token)
    assert (host.failures.being_read("d"), StopLogs(number) in host.effects) == (set(), True)
    ((_, failure),) = host.failures.of("d")
    assert [line for _, line in failure.lines] == ["begun", "gary: cannot read all output: timed out after 3 s"]


def test_a_crash_loop_does_not_fill_the_queue_of_a_slow_disk() -> None:
    host = Host()
    for run in range(50):
        number = host.crash()
        host.failures.logged(number, ("stdout", f"run {run}".encode()))
        host.failures.logged(number, None)
    (first,) = [effect for effect in host.effects if isinstance(effect, Persist)]
    assert len(host.queue) == 1
    host.queue.persisted(first.token, 0.0)
    assert "run 49" in repr(host.effects[-1])


def test_output_that_arrives_after_the_removal_is_not_kept() -> None:
    host = Host()
    number = host.crash()
    host.failures.keep_only(())
    host.failures.logged(number, None)
    assert (host.failures.of("d"), len(host.queue)) == ([], 0)


@given(st.lists(st.integers(0, 9000), max_size=8), st.integers(1, 5000), st.integers(0, 150))
def test_the_tail_is_the_bounded_end_of_the_output_for_any_chunk_size(sizes: list[int], step: int, more: int) -> None:
    output = "".join("x" * size + "\n" for size in sizes) + "".join(f"{number}\n" for number in range(more))
    tail = Tail()
    for start in range(0, len(output), step):
        tail.add("stdout", output[start : start + step].encode())
    assert [line for _, line in tail.lines()] == output[-SIZE_BYTES_MAX:].splitlines()[-LINES_MAX:]


@given(st.binary(max_size=40))
def test_any_bytes_are_a_stored_failure_or_are_skipped(raw: bytes) -> None:
    assert len(stored_records.read_failures({"failure/d/web/1": raw})) <= 1


@given(st.text())
def test_no_output_can_act_on_a_terminal(text: str) -> None:
    failure = {"slot": text, "node_name": text, "reason": text, "check_output": text, "at": 0.0}
    failure["lines"] = [{"line": text, "stream": text}]
    assert all(shown.text(line).isprintable() for line in shown.lines(failure))


def test_colours_are_dropped_and_other_control_characters_are_visible(capsys: pytest.CaptureFixture[str]) -> None:
    line = "\x1b[1;31mé\x1b[0m\t\x1b]0;title\x07\r\x9b2J"
    assert shown.plain(line) == "é       \\x1b]0;title\\x07\\r\\x9b2J"
    print_json({"line": line})
    printed = capsys.readouterr().out.removesuffix("\n")
    assert (printed.isprintable(), json.loads(printed)) == (True, {"line": line})
