"""Tests of the reader that checks a peer's reply against its type."""

from dataclasses import dataclass, field
from typing import Literal, NotRequired, TypedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.protocol.reading import read, read_or_none
from gary.spec import SpecError, limits


class Port(TypedDict):
    number: int
    protocol: NotRequired[Literal["tcp", "udp"]]


class Note(TypedDict, total=False):
    text: str


class Report(TypedDict, total=False):
    ports: list[Port]
    loads: dict[str, float]
    reason: str | None
    last: Port | Note


@dataclass(frozen=True)
class Volume:
    name: str
    size_bytes: int = 0
    age_s: float = 0.0


@dataclass(frozen=True)
class Survey:
    volumes: tuple[Volume, ...]
    term: complex = 0
    tags: dict[str, bool] = field(default_factory=dict)


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.binary(max_size=2) | st.sampled_from(["tcp", "\0"]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(
            st.sampled_from([*Report.__annotations__, "number", "protocol", "volumes", "name", 1]), inner, max_size=3
        )
    ),
)


def test_fields_of_a_later_version_are_dropped_at_every_level() -> None:
    reply = {"new": 1, "reason": None, "ports": [{"protocol": "tcp", "number": 80, "new": 1}], "last": {"text": "a"}}
    assert read(Report, reply) == {"ports": [{"number": 80, "protocol": "tcp"}], "reason": None, "last": {"text": "a"}}


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        ([], "must be a map"),
        ({"ports": {}}, "ports: must be a list"),
        ({"ports": [{"number": 1}, {}]}, "ports[1].number: this required key is missing"),
        ({"ports": [{"number": "1"}]}, "ports[0].number: must be a whole number"),
        ({"ports": [{"number": 1, "protocol": []}]}, "ports[0].protocol: must be 'tcp' or 'udp'"),
        ({"loads": {"a": "1"}}, "loads.a: must be a number"),
        ({"loads": {1: 1.0}}, "loads: must be a string"),
        ({"reason": 1}, "reason: must be a string"),
        ({"last": {"protocol": "tcp"}}, "last.number: this required key is missing"),
    ],
)
def test_a_malformed_reply_is_rejected_with_the_path_of_the_field(reply: object, error: str) -> None:
    with pytest.raises(SpecError) as raised:
        read(Report, reply)
    assert (str(raised.value), read_or_none(Report, reply)) == (error, None)


def test_a_dataclass_is_built_with_its_defaults_and_decoders() -> None:
    reply = {"volumes": [{"name": "db"}], "term": "1j"}
    assert read(Survey, reply, decoders={complex: complex}) == Survey((Volume("db"),), 1j)
    with pytest.raises(SpecError, match=r"^term: .*malformed"):
        read(Survey, reply | {"term": "x"}, decoders={complex: complex})


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "\0"},
        {"name": "a" * (limits.WORD_MAX + 1)},
        {"size_bytes": -1},
        {"size_bytes": True},
        {"age_s": float("nan")},
    ],
)
def test_only_a_bounded_reply_has_the_limits_of_a_spec(fields: dict[str, object]) -> None:
    reply = {"name": "db", "size_bytes": 1, "age_s": 1.0} | fields
    read(Volume, reply)
    with pytest.raises(SpecError, match=f"^{next(iter(fields))}: "):
        read(Volume, reply, bounded=True)


def test_a_bounded_reply_has_all_fields_and_no_endless_list() -> None:
    with pytest.raises(SpecError, match="size_bytes: this required key is missing"):
        read(Volume, {"name": "db"}, bounded=True)
    with pytest.raises(SpecError, match="too many entries"):
        read(tuple[str, ...], [""] * (limits.ITEMS_MAX + 1), bounded=True)


@given(VALUES, st.booleans())
def test_any_value_is_read_or_rejected(value: object, bounded: bool) -> None:
    try:
        report = read(Report, value, bounded=bounded)
    except SpecError:
        return
    assert repr(read(Report, report, bounded=bounded)) == repr(report)
