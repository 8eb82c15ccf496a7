"""Tests which differences between the user's files and a host's count as edits that stay behind."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.volumes.mounts.left_edits import Versions

DIGESTS = st.sampled_from(["", "a", "b", "c"])


def left(previous: str, last: str, own: str, on_host: str) -> tuple[str, bool] | None:
    versions = Versions(*({"file": digest} if digest else {} for digest in (own, last, previous)))
    edit = versions.left("file", on_host) if "file" in versions.edited() else None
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
