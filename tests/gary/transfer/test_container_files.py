"""``gary cp`` follows Docker's rules for paths, and no archive makes it write outside its target."""

from __future__ import annotations

import contextlib
import io
import os
import stat
import tarfile
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gary.model.errors import CommandError
from gary.transfer.containers.extraction import extract
from gary.transfer.containers.files import ContainerFiles, Kind, Place, destination_of, local_source, local_target
from gary.transfer.errors import TransferFailed

FILE, DIRECTORY, SYMLINK, HARD_LINK = tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE


def archive_of(*entries: tuple[str, bytes, str], mode: int = 0o755) -> bytes:
    """Each entry is a name, a type, and the contents or the link's target."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, kind, text in entries:
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.mtime, entry.uid, entry.gid = kind, mode, 1000, os.getuid(), os.getgid()
            entry.size, entry.linkname = (len(text), "") if kind == FILE else (0, text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()


def extracted(data: bytes, directory: Path, name: str = "copy", *, keeps_owners: bool = False) -> list[str]:
    warnings: list[str] = []
    extract(io.BytesIO(data), "top", directory, name, keeps_owners=keeps_owners, warn=warnings.append)
    return warnings


@pytest.mark.parametrize(
    ("source", "source_kind", "target", "target_kind", "expected"),
    [
        ("/a/file", Kind.FILE, "/b/new", Kind.MISSING, ("/b", "new")),
        ("/a/file", Kind.FILE, "/b/new/", Kind.MISSING, "no such directory"),
        ("/a/file", Kind.FILE, "/b/old", Kind.FILE, ("/b", "old")),
        ("/a/file", Kind.FILE, "/b", Kind.DIRECTORY, ("/b", "file")),
        ("/a/dir", Kind.DIRECTORY, "/b/new/", Kind.MISSING, ("/b", "new")),
        ("/a/dir/.", Kind.DIRECTORY, "/b/new", Kind.MISSING, ("/b", "new")),
        ("/a/dir", Kind.DIRECTORY, "/b/old", Kind.FILE, "cannot copy the directory"),
        ("/a/dir/", Kind.DIRECTORY, "/b", Kind.DIRECTORY, ("/b", "dir")),
        ("/a/dir/.", Kind.DIRECTORY, "/b", Kind.DIRECTORY, ("/b", "")),
        ("/a/dir/..", Kind.DIRECTORY, "/b", Kind.DIRECTORY, ("/b", "")),
        ("/", Kind.DIRECTORY, "/b", Kind.DIRECTORY, ("/b", "")),
    ],
)
def test_the_destination_follows_dockers_rules(source, source_kind, target, target_kind, expected) -> None:
    places = Place(source, os.path.normpath(source), source_kind), Place(target, os.path.normpath(target), target_kind)
    if isinstance(expected, str):
        with pytest.raises(CommandError, match=expected):
            destination_of(*places)
    else:
        assert destination_of(*places) == expected


def test_a_local_link_is_followed_only_on_request_or_as_a_target(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(".")
    link = str(tmp_path / "link")
    assert local_source(link, follows_link=False)[1:] == (link, Kind.FILE)
    for place in (
        local_source(link, follows_link=True),
        local_source(f"{link}/", follows_link=False),
        local_target(link),
    ):
        assert place[1:] == (str(tmp_path), Kind.DIRECTORY)


def test_a_special_file_is_never_replaced(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(CommandError, match="neither a regular file nor a directory"):
        local_target(str(tmp_path / "fifo"))


def test_modes_times_and_links_are_kept_and_devices_are_skipped(tmp_path: Path) -> None:
    entries = [("top", DIRECTORY, ""), ("top/a", FILE, "text"), ("top/b", HARD_LINK, "top/a"), ("top/c", SYMLINK, "/x")]
    data = archive_of(*entries, ("top/fifo", tarfile.FIFOTYPE, ""), ("top/disk", tarfile.BLKTYPE, ""), mode=0o4750)
    assert extracted(data, tmp_path) == ["skipped 'top/disk': it is a device or another special file"]
    copy = tmp_path / "copy"
    assert sorted(path.name for path in copy.iterdir()) == ["a", "b", "c", "fifo"]
    assert ((copy / "b").read_text(), (copy / "b").stat().st_nlink, (copy / "c").readlink()) == ("text", 2, Path("/x"))
    assert (copy.stat().st_mtime, stat.S_IMODE((copy / "a").stat().st_mode)) == (1000, 0o750)
    extracted(data, tmp_path, keeps_owners=True)
    assert stat.S_IMODE((copy / "a").stat().st_mode) == 0o4750


def test_a_broken_stream_leaves_the_old_file_and_nothing_else(tmp_path: Path) -> None:
    (tmp_path / "copy").write_text("old")
    with pytest.raises(TransferFailed, match="unexpected end"):
        extracted(archive_of(("top", FILE, "x" * 2000))[:1500], tmp_path)
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("copy", "old")]


def test_an_archive_that_ends_between_two_files_is_an_error(tmp_path: Path) -> None:
    data = archive_of(("top", DIRECTORY, ""), ("top/a", FILE, "a"), ("top/b", FILE, "b"))[:1536]
    files = ContainerFiles(Mock(receive=Mock(side_effect=[({}, bytearray(data)), ({"exit": 0}, bytearray())])))
    with pytest.raises(TransferFailed, match="incomplete archive"):
        files.download(
            Place("/top", "/top", Kind.DIRECTORY), local_target(str(tmp_path)), keeps_owners=False, warn=print
        )


_NAMES = st.sampled_from(
    [
        *(
            "top",
            "top/a",
            "top/a/victim",
            "top/a/new",
            "top/b",
            "top/b/victim",
            "top/old",
            "top/old/victim",
            "top/hard",
        ),
        *(
            "top/..",
            "top/../victim",
            "top/a/../../victim",
            "..",
            "../victim",
            "victim",
            "{outside}",
            "{outside}/victim",
        ),
    ]
)


@given(st.lists(st.tuples(_NAMES, st.sampled_from([FILE, DIRECTORY, SYMLINK, HARD_LINK]), _NAMES)), st.booleans())
@example([("top/../victim", FILE, "")], False)
@example([("{outside}/victim", FILE, "")], False)
@example([("top/a", SYMLINK, "{outside}"), ("top/a/victim", FILE, "")], False)
@example([("top/a", SYMLINK, "{outside}"), ("top/a", DIRECTORY, "")], False)
@example([("top/a", SYMLINK, "{outside}/victim"), ("top/a", FILE, "")], True)
@example([("top/a", SYMLINK, "{outside}/victim"), ("top/b", HARD_LINK, "top/a")], False)
@example([("top/a", HARD_LINK, "top/old/victim")], False)
@example([("top/old/victim", FILE, "")], True)
@example([("top/hard", FILE, "")], False)
def test_no_archive_changes_anything_outside_its_target(entries, only_contents: bool) -> None:
    with tempfile.TemporaryDirectory() as directory:
        outside = Path(directory)
        victim, target = outside / "victim", outside / "copy"
        victim.write_text("untouched")
        target.mkdir()
        (target / "old").symlink_to(outside)
        os.link(victim, target / "hard")
        mode = outside.stat().st_mode
        data = archive_of(
            *((name.format(outside=outside), kind, to.format(outside=outside)) for name, kind, to in entries)
        )
        with contextlib.suppress(TransferFailed):
            extracted(data, *((target, "") if only_contents else (outside, "copy")))
        assert (sorted(outside.iterdir()), outside.stat().st_mode) == ([target, victim], mode)
        assert victim.read_text() == "untouched"
        assert {path.name for path in target.iterdir() if os.path.samestat(path.lstat(), victim.stat())} <= {"hard"}
