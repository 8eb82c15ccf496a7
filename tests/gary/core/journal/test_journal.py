"""How a journal stores, bounds and copies its entries."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.io.effects import Event
from gary.core.io.journal_entries import checked_rows, decode_entries, in_order
from gary.core.journal import copying
from gary.core.journal.copying import Copying, answer_to
from gary.core.journal.journal import Journal
from gary.core.journal.outages import outages
from gary.core.journal.spans import spans_by_slot
from gary.core.journal.trimming import AGE_S_MAX, trimmed
from gary.core.messaging.messages import decode, encode

A, B = "a" * 32, "b" * 32
PROMISED = {(A, "web/1"), (A, "db/1")}
NOW_S = 1_800_000_000.0


def journal_of(events, node=A):
    journal = Journal(node, NOW_S)
    for event in events:
        journal.append("host", event, event.at_s)
    return journal


def numbered(count, **fields):
    return [Event(NOW_S + number, "note", f"event {number}", **fields) for number in range(count)]


def state(at_s, slot, health):
    return Event(at_s, "promise", health, slot=slot, state=health, health=health)


def read(journal):
    return in_order(decode_entries(journal.rows_after({}), ""))


@given(st.integers(0, 400), st.binary(max_size=20))
def test_a_file_that_is_cut_off_or_damaged_keeps_its_beginning_and_has_no_hole(length, junk):
    journal = Journal(A, NOW_S)
    for event in numbered(3):
        journal.append("host", event, event.at_s)
        chunks, _ = journal.take_unsaved()
    whole = b"".join(chunks)
    data = whole[:length] + junk + whole[length + len(junk) :] if junk else whole[:length]
    loaded = Journal(A, NOW_S + 10, data)
    events = [entry.event for entry in read(loaded)]
    assert events == numbered(3)[: len(events)]
    assert len(events) >= sum(length >= len(b"".join(chunks[: count + 1])) for count in range(3))
    assert loaded.is_damaged is (data != b"".join(chunks[: len(events)]))


def test_repeats_are_counted_for_an_hour_unless_the_state_changes_between_them():
    failures = [Event(NOW_S + 60 * minute, "exit", "code 1", slot="web/1") for minute in range(70)]
    assert [entry.count for entry in read(journal_of(failures))] == [1, 1, 60, 8]
    flapping = [each for failure in failures for each in (failure, state(failure.at_s + 1, "web/1", "healthy"))]
    assert len(read(journal_of(flapping))) == 140


def test_each_access_by_a_user_keeps_its_time():
    events = [Event(NOW_S + second, "exec", "a key ran a command", slot="web/1") for second in range(10)]
    assert [entry.event for entry in read(journal_of(events))] == events


def test_a_crash_loop_pushes_out_only_its_own_history_and_the_timeline_does_not_guess_it():
    quiet = [state(NOW_S, "db/1", "down"), state(NOW_S + 5, "db/1", "healthy"), Event(NOW_S, "replication", "lost 3 s")]
    loop = [state(NOW_S + number, "web/1", ("down", "healthy")[number % 2]) for number in range(1000)]
    journal = journal_of([*quiet, *loop])
    rows, (notice,) = trimmed(journal.rows_after({}), [A], 20_000, NOW_S + 1000)
    assert 10_000 < len(msgpack.packb(rows)) <= 20_100
    journal.keep_only(rows, NOW_S + 1000)
    journal.append("host", notice, notice.at_s)
    assert set(quiet) <= {entry.event for entry in read(journal)}
    spans = spans_by_slot(read(journal), PROMISED, NOW_S + 1000)
    assert (spans["web/1"][0].start_s, spans["db/1"][0].start_s) == (notice.since_s, NOW_S)
    assert outages(spans)[0].service == "db"


def test_a_replica_whose_end_is_missing_does_not_hide_the_outages_of_its_successor():
    former = read(journal_of([state(NOW_S, "web/1", "healthy")], B))
    later = read(journal_of([state(NOW_S + 10, "web/1", "healthy"), state(NOW_S + 20, "web/1", "down")]))
    found = outages(spans_by_slot([*former, *later], PROMISED, NOW_S + 30))
    assert [(each.health, each.start_s - NOW_S) for each in found] == [("unknown", 0), ("down", 20)]


def test_after_30_days_only_the_last_state_of_a_member_stays():
    events = [state(NOW_S, "web/1", "down"), state(NOW_S + 1, "web/1", "healthy"), *numbered(3)]
    rows, later_s = journal_of(events).rows_after({}), NOW_S + AGE_S_MAX + 1.5
    assert [each.event for each in decode_entries(trimmed(rows, [A], 10**6, later_s)[0], "")] == [events[1], events[4]]
    assert [each.event for each in decode_entries(trimmed(rows, [B], 10**6, later_s)[0], "")] == [events[4]]


@given(st.lists(st.sampled_from(["delivered", "lost", "unconfirmed", "forgotten"]), max_size=7))
def test_a_peer_gets_every_entry_once_whatever_is_lost(fates):
    events = numbered(3 * copying.BATCH_BYTES // 1000, slot="x" * 950)
    own, other = journal_of(events), Journal(B, NOW_S)
    sender = Copying("", own)
    sender.follow({B: 1})
    for turn, fate in enumerate([*fates, *["delivered"] * 8]):
        other = Journal(B, NOW_S) if fate == "forgotten" and sender.lagging(relays=True) else other
        for _, sent in sender.messages(sender.lagging(relays=True), turn * copying.RESEND_S):
            if fate != "lost":
                message = decode(encode(sent))
                other.merge(message.after, message.upto, message.rows)
                if fate != "unconfirmed":
                    sender.confirmed(B, decode(encode(answer_to(message, other))))
    assert [entry.event for entry in decode_entries(other.rows_after({}), "")] == events
    assert not sender.lagging(relays=True)


@given(st.integers(0, 14), st.none() | st.floats() | st.integers() | st.text(max_size=3) | st.lists(st.none()))
def test_a_row_from_a_peer_is_refused_or_can_be_shown(index, value):
    rows = journal_of([state(NOW_S, "web/1", "down")]).rows_after({})
    next(iter(rows.values()))[0][index] = value
    try:
        checked_rows(rows)
    except ValueError:
        return
    for outage in outages(spans_by_slot(decode_entries(rows, ""), PROMISED, NOW_S)):
        assert outage.describe()


@pytest.mark.parametrize("message", ["a name from a file system: \udcff", "x" * 10_000])
def test_any_text_can_be_stored_and_sent(message):
    journal = journal_of([Event(NOW_S, "note", message)])
    journal.seal()
    assert checked_rows(journal.rows_after({}))
