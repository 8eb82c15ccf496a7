"""Checks that containers get the same environment variables from Gary as from the real Docker Compose."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gary.compose import load
from tests.gary.compose.judge import config

OUTSIDE = {"A": "outer", "EMPTY": ""}
SERVICE = "name: shop\nservices:\n  web:\n    image: x\n"
PIECES = [
    *("x", " ", "\t", "#", " #", "=", ":", "ä", "$$", "$2a", "$&", "$(id)", "$A", "${A}", "${UNSET:-d}", "${EMPTY-d}"),
    *("${A:+${EMPTY:-e}}", r"\$", r"\a", r"\n", r"\\", r"\q", r"\"", r"\'", r"\0101", r"\012"),
]


def both(service: str, files: dict[str, str], encoding: str = "utf-8") -> tuple[dict[str, str], dict[str, str]]:
    """Return the service's environment variables as Gary reads them, and as Docker Compose reads them."""
    with TemporaryDirectory() as directory:
        file = Path(directory, "compose.yaml")
        file.write_text(SERVICE + service, encoding)
        for name, text in files.items():
            file.with_name(name).write_text(text)
        theirs = config(Path(directory), environment=OUTSIDE)["services"]["web"]["environment"]
        ours = dict(load(file, OUTSIDE).services[0].environment)
    return ours, {name: value for name, value in theirs.items() if value is not None}


def test_passwords_colours_and_unusual_names_are_read_as_compose_reads_them() -> None:
    lines = ["PW=#secret", "B= # c", "C=a\t#b", r'D="a\$b\a"', "E=$2a$14$x", "1A=pa$&x", "a[0]=$(id -g)", "F=5$", "A"]
    ours, theirs = both("    env_file: one\n", {"one": "\n".join([*lines, ""])})
    assert ours == theirs
    assert ours["PW"] == "#secret"


def test_env_files_can_refer_to_earlier_env_files_and_the_service_environment() -> None:
    service = "    env_file: [one, two]\n    environment: {OWN: own, BOTH: own, A: own, GONE: }\n"
    files = {
        ".env": "DOT=dot\n",
        "one": "FIRST=1\nBOTH=1\nDOT=1\nAGAIN=1\nGONE=1\n",
        "two": "AGAIN=2\nSEEN=$FIRST $OWN $BOTH $DOT $A $AGAIN\n",
    }
    ours, theirs = both(service, files)
    assert ours == theirs


def test_a_utf_16_file_written_by_powershell_is_read() -> None:
    ours, theirs = both("    environment: [NAME=Grüße, HASH=$2a$14]\n", {}, "utf-16")
    assert ours == theirs == {"NAME": "Grüße", "HASH": "$2a$14"}


@pytest.mark.long
@settings(max_examples=15, derandomize=True, deadline=None)
@given(st.lists(st.lists(st.sampled_from(PIECES), max_size=6).map("".join), min_size=40, max_size=40))
def test_any_values_are_read_as_compose_reads_them(values: list[str]) -> None:
    quoted = [f"{quote}{value}{quote}" for value in values for quote in ("", "'", '"')]
    # Outside double quotes the backslash is literal, so the "$" after it would pair with the next "$".
    lines = "".join(f"V{number}={value}\n" for number, value in enumerate(quoted) if r"\$$" not in value)
    ours, theirs = both("    env_file: one\n", {"one": lines})
    assert ours == theirs
