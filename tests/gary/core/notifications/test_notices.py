"""The decisions about what to tell a receiver, and the encoding of what it was told."""

from __future__ import annotations

import contextlib
from itertools import pairwise

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.ledger import Ledger
from gary.core.access.trust.ledger_entries import Receiver, Revocation, Root, grant_id, sign
from gary.core.io.io_requests import DiskSpace
from gary.core.notifications.host_alerts import of_disks
from gary.core.notifications.notices import (
    CLEAR,
    TURN_S,
    Alert,
    Kind,
    News,
    Notice,
    Sightings,
    Subject,
    decode_notices,
    due_at,
    encode_notice,
    message_of,
    notice_of,
)
from gary.core.replication.failover.protocol import Record, Term
from gary.core.replication.failover.records import GroupEntry, Takeover, decode_entry, encode_entry

NODE, GIB = "a" * 32, 1024**3
SUBJECT = Subject(Kind.LOST, "", NODE)
ALERT = Alert(SUBJECT, "n1 is down", "Check it.", "Run: gary nodes", patience_s=12.0)
words, times = st.text(max_size=20), st.floats(0, 2e9)
subjects = st.builds(Subject, st.sampled_from(Kind), words, words, words)
notices = st.builds(Notice, times, st.integers(0, 100), words)
scalars = st.none() | st.integers() | st.floats() | words


def play(phases: list[tuple[bool, int]]) -> list[tuple[float, bool]]:
    """The problem is present or absent for so many steps of 2 s. Return the time of each message, and if it alarms."""
    sightings, told, sent, now = Sightings(), {}, [], 0.0
    for is_present in (is_present for is_present, steps in phases for _ in range(steps)):
        sightings.update([ALERT] * is_present, told, now := now + 2.0)
        for news in sightings.news(told, now):
            told[SUBJECT] = notice_of(news, told.get(SUBJECT), now)
            sent.append((now, news.alert is not None))
    return sent


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 100)), max_size=20), st.booleans())
def test_alarms_and_endings_alternate_ever_more_slowly_and_the_last_is_true(phases, ends_present: bool) -> None:
    sent = play([*phases, (ends_present, 10 if ends_present else 1810)])
    assert [is_alarm for _, is_alarm in sent] == [index % 2 == 0 for index in range(len(sent))]
    assert len(sent) % 2 == ends_present
    lengths = [end - begin for (begin, is_alarm), (end, _) in pairwise(sent) if is_alarm]
    assert all(length >= min(30 * 4**index, 3600) for index, length in enumerate(lengths))


def test_a_brief_problem_is_not_reported_unless_it_keeps_returning() -> None:
    assert play([(True, 5), (False, int(CLEAR.first_s))] * 3) == []
    assert [is_alarm for _, is_alarm in play([(True, 1), (False, 5)] * 3)] == [True]


@given(times, times, st.integers(0, 100))
def test_each_node_leaves_time_to_the_one_before_unless_only_it_sees_the_problem(since, last_at, turn: int) -> None:
    def due(alert: Alert, turn: int) -> float:
        return due_at([News(SUBJECT, alert, since)], last_at, lambda subject: turn)

    local = Alert(SUBJECT, "", "", "", is_local=True)
    assert due(ALERT, turn + 1) - due(ALERT, turn) == pytest.approx(TURN_S, abs=0.01)
    assert due(local, turn) == due(ALERT, 0) > max(since, last_at)


@given(notices, times, st.booleans())
def test_a_new_notice_wins_whatever_the_clocks(before: Notice, wall_s: float, has_begun: bool) -> None:
    assert notice_of(News(SUBJECT, ALERT if has_begun else None, 0.0), before, wall_s) > before


@given(st.lists(st.tuples(subjects, st.text(min_size=1), st.booleans()), min_size=1, unique_by=lambda row: row[0]))
def test_any_news_makes_a_short_printable_message(rows) -> None:
    news = [
        News(subject, Alert(subject, text, text, "Run: it") if is_new else None, 0.0) for subject, text, is_new in rows
    ]
    message = message_of(news, {subject: Notice(0.0, 0, text) for subject, text, _ in rows}, "n1")
    lines = message.body.split("\n")
    assert all(map(str.isprintable, (message.title, *lines)))
    assert len(lines) <= 45
    assert message.is_alarm == ("Run: it" in lines) == any(is_new for _, _, is_new in rows)


def test_many_problems_of_one_kind_do_not_hide_another_kind() -> None:
    alerts = [Alert(Subject(Kind.DEGRADED, str(n)), f"a{n} is degraded", "", "Run: gary status") for n in range(99)]
    alerts.append(Alert(Subject(Kind.BACKUP, "shop"), "the backup failed", "", "Run: gary backup shop"))
    message = message_of([News(alert.subject, alert, 0.0) for alert in alerts], {}, "n1")
    assert message.title == "a0 is degraded (and 99 other problems)"
    assert "Run: gary backup shop" in message.body
    assert "and 86 more\nRun: gary ps" in message.body


@pytest.mark.parametrize(
    ("disk", "actions"),
    [
        (DiskSpace("/", 3 * GIB, 20 * GIB), []),
        (DiskSpace("/", 1 * GIB, 20 * GIB), ["Run on n1: df -h"]),
        (DiskSpace("/", 50 * GIB, 4000 * GIB), []),
        (DiskSpace("/", 9 * GIB, 20 * GIB, 10, 1000), ["Run on n1: df -i"]),
        (DiskSpace("/", 0, 0), []),
    ],
)
def test_a_disk_is_nearly_full_by_its_share_of_bytes_or_inodes(disk: DiskSpace, actions: list[str]) -> None:
    assert [alert.action for alert in of_disks(NODE, "n1", [disk])] == actions


@given(words, subjects, notices)
def test_a_notice_survives_its_encoding_also_with_later_fields(id: str, subject: Subject, notice: Notice) -> None:
    rows = msgpack.unpackb(msgpack.packb([[*encode_notice(id, subject, notice), "later"]]))
    assert list(decode_notices(rows)) == [(id, subject, notice)]


@given(st.integers(0, 7), scalars | st.lists(scalars))
def test_a_notice_with_any_field_decodes_to_a_comparable_value_or_an_error(index: int, value: object) -> None:
    row = encode_notice("id", SUBJECT, Notice(1.0, 0, "title"))
    row[index] = value
    for rows in ([row], value):
        with contextlib.suppress(ValueError):
            assert all(Notice(float("-inf"), 0, "") < notice for _, _, notice in decode_notices(rows))


@pytest.mark.parametrize("takeover", [None, Takeover("b" * 32, 1_700_000_000, 18), Takeover("b" * 32, 1, 18, 6)])
def test_a_group_entry_keeps_its_takeover(takeover: Takeover | None) -> None:
    entry = GroupEntry("group", ("db/1",), 1, Record(Term(1, NODE, 1, NODE)), takeover=takeover)
    fields = msgpack.unpackb(msgpack.packb(encode_entry(entry)))
    assert decode_entry(NODE, fields) == entry


@given(st.permutations(range(3)))
def test_a_removed_receiver_stays_removed_in_any_order_and_no_statement_shows_its_url(order: list[int]) -> None:
    key = KeyPair(b"r" * 32)
    removed, again = (Receiver("ops", "https://canary", False, NODE, 1, nonce) for nonce in (b"1", b"2"))
    signed = [sign(each, key, b"cluster") for each in (removed, again, Revocation(b"", (grant_id(removed),), NODE, 2))]
    ledger = Ledger(b"cluster", Root(key.public, ""), [signed[index].raw for index in order])
    assert list(ledger.receivers().values()) == [again]
    assert "canary" not in repr(ledger.statements)
