"""Tests how engine errors are shortened and how pull progress is interpreted."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.docker.errors import CHARACTERS_MAX, shorten_error
from gary.runtime.docker.pull_stream import PullProgress
from gary.runtime.docker.runtime import PULL_SILENCE_S_MAX

LAYERS = (
    "failed to create task for container: failed to create shim task: OCI runtime create failed: runc create failed: "
    "unable to start container process: error during container init: "
)


def test_an_unknown_cause_keeps_the_engines_message() -> None:
    assert shorten_error(f"{LAYERS}open /proc/sys/x:\n no such file: unknown") == "open /proc/sys/x: no such file"


@given(st.text("aä:. \n\t"), st.integers(0, 300))
def test_any_error_becomes_one_short_line_that_keeps_its_end(text: str, times: int) -> None:
    short = shorten_error(f"{text * times} the cause")
    assert len(short) <= CHARACTERS_MAX
    assert "\n" not in short
    assert short.endswith("the cause")


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ([], "the registry sent nothing for 300 s"),
        ([("1", "Pulling from shop")], "the registry"),
        ([("a", "Already exists"), ("b", "Retrying in 1 second")], "the registry"),
        ([("a", "Downloading"), ("b", "Download complete")], "the registry"),
        ([("a", "Extracting"), ("b", "Waiting"), ("a", "Pull complete")], "the registry"),
        ([("a", "Extracting"), ("b", "Waiting")], "extracting the image made no progress for 1800 s"),
        (
            [("1", "Pulling from shop"), ("a", "Downloading"), ("a", "Download complete")],
            "extracting the image made no progress for 1800 s",
        ),
    ],
)
def test_the_timeout_message_names_what_the_pull_was_waiting_for(
    statuses: list[tuple[str, str]], expected: str
) -> None:
    progress = PullProgress(PULL_SILENCE_S_MAX)
    for layer, status in statuses:
        progress.feed(json.dumps({"id": layer, "status": status}).encode())
    progress.feed(b"\xff no JSON")
    assert expected in progress.timeout_message()
