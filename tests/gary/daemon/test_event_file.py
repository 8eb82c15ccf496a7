"""The file in which events survive a restart of the agent."""

from __future__ import annotations

from collections import deque
from concurrent.futures import ThreadPoolExecutor

import pytest

from gary.core.events import EVENTS_MAX
from gary.core.io.effects import Event
from gary.daemon.event_file import EventFile

LOSS = Event(1.5, "member", "n1 is unreachable \udcff", "shop", "", "lost", "n1", ("web/1",))


class Log:
    def __init__(self, path, disk):
        self.path, self.past, self.held, self._disk = path, deque(maxlen=EVENTS_MAX), {"shop"}, disk
        self.file = EventFile(path, disk, lambda: self.past, lambda: self.held)

    def add(self, *events):
        for event in events:
            self.past.append(event)
            self.file.add(event)
        self.flush()

    def flush(self):
        self._disk.submit(int).result()


@pytest.fixture
def log(tmp_path):
    with ThreadPoolExecutor(1) as disk:
        yield Log(tmp_path / "events.jsonl", disk)


@pytest.mark.long
def test_the_last_events_are_read_again_and_the_file_stays_bounded_and_private(log):
    log.add(*(Event(float(number), "node", "x") for number in range(int(2.5 * EVENTS_MAX))), LOSS)
    assert log.file.read() == list(log.past)
    assert (len(log.path.read_text().splitlines()) <= 2 * EVENTS_MAX, log.path.stat().st_mode & 0o777) == (True, 0o600)


def test_the_events_of_a_deployment_leave_the_disk_with_its_document(log):
    log.add(LOSS, Event(2.0, "node", "stays"))
    log.held.clear()
    log.file.rewrite()
    log.add(Event(3.0, "removed", "the deployment was removed", "shop"))
    assert ("shop" in log.path.read_text(), "stays" in log.path.read_text()) == (False, True)


def test_damaged_lines_are_skipped_with_a_warning(log, caplog):
    log.add(LOSS)
    with log.path.open("ab") as file:
        file.write(b'\0\xff\n[NaN, "", "", "", "", "", "", []]\n{}\n[2.0, "cut')
    assert log.file.read() == [LOSS]
    assert "skipped 4 damaged lines" in caplog.text


def test_events_that_could_not_be_written_are_saved_later_after_one_warning(log, caplog):
    log.path.mkdir()
    log.add(LOSS, LOSS)
    log.path.rmdir()
    log.add(LOSS)
    assert (log.file.read(), caplog.text.count("cannot save events")) == ([LOSS] * 3, 1)
