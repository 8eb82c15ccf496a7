"""The files of a node's journals, and the events of the last release."""

import json
from concurrent.futures import ThreadPoolExecutor

from gary.core.io.effects import Event, SaveJournal
from gary.daemon.journal_files import JournalFiles
from gary.daemon.old_state import take_old_events


def test_a_file_is_appended_to_and_is_written_in_full_after_a_failure(tmp_path):
    with ThreadPoolExecutor(1) as disk:
        files = JournalFiles(tmp_path / "journals", disk)

        def save(*effect):
            files.save(SaveJournal(*effect))
            disk.submit(int).result()

        save("", (b"a",))
        save("", (b"-", b"b"), 1)
        assert (files.read(), (tmp_path / "journals").stat().st_mode & 0o777) == ({"": b"ab"}, 0o700)
        path = tmp_path / "journals/cluster"
        path.rename(tmp_path / "aside")
        path.mkdir()
        save("", (b"a", b"b", b"c"), 2)
        path.rmdir()
        (tmp_path / "aside").rename(path)
        save("", (b"a", b"b", b"c", b"d"), 3)
        assert files.read() == {"": b"abcd"}
        save("", ())
        assert files.read() == {}


def test_the_events_of_the_last_release_are_taken_over_once(tmp_path):
    row = [1.5, "member", "n1 is unreachable", "shop", "", "lost", "n1", ["web/1"]]
    (tmp_path / "events.jsonl").write_text(json.dumps(row) + '\n[2.5, "cut o')
    assert take_old_events(tmp_path) == [Event(*row[:-1], ("web/1",))]
    assert take_old_events(tmp_path) == []
