"""Tests which differences between the user's files and a host's count as edits that stay behind."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.volumes.mounts.left_edits import Versions

DIGESTS = st.sampled_from(["", "a", "b", "c"])


def left(previous: str, last: str, own: str, on_host: str) -> tuple[str, bool] | None:
    versions = Versions(*({"file": digest} if digest else {} for digest in (own, last, previous)))
    edit = next(versions.left("file", on_host), None) if "file" in versions.edited() else None
    return edit and (edit["change"], edit["is_conflict"])


@pytest.mark.parametrize(
    ("digests", "expected"),
    [
        (("a", "a", "b", "a"), ("changed", False)),
        (("", "", "b", ""), ("added", False)),
        (("a", "a", "", "a"), ("deleted", False)),
        (("a", "a", "b", "other"), ("changed", True)),
        (("", "", "b", "other"), ("changed", True)),
        (("a", "b", "b", "a"), ("changed", False)),
        (("", "b", "b", ""), ("added", False)),
        (("a", "b", "b", "other"), None),
    ],
)
def test_an_edit_is_named_with_its_kind(digests: tuple[str, str, str, str], expected: tuple[str, bool] | None) -> None:
    assert left(*digests) == expected


@given(DIGESTS, DIGESTS, DIGESTS)
def test_neither_a_copied_edit_nor_a_write_of_the_service_is_named(first: str, second: str, third: str) -> None:
    assert left(first, second, third, on_host=third) is None
    assert left(first, first, first, on_host=second) is None


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (("a 644", "a 644", "a 755", "other 600"), ("mode", False)),
        (("a 644", "a 755", "a 755", "a 644"), ("mode", False)),
        ((" 755", " 755", " 777", "directory 755"), ("mode", False)),
        (("a 644", "a 644", "a 755", "a 755"), None),
        (("a 644", "a 644", "a 644", "a 600"), None),
        (("a 644", "a 644", " 755", "directory 755"), None),
    ],
)
def test_only_the_users_change_of_a_mode_is_named(values: tuple[str, str, str, str], expected: object) -> None:
    assert left(*values) == expected
