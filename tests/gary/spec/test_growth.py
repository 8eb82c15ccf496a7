"""Tests of forward compatibility: fields from a newer Gary version are preserved and included in comparisons."""

from __future__ import annotations

import hashlib
import json
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.spec import (
    Mode,
    Port,
    Service,
    Spec,
    SpecError,
    decode,
    encode,
    fingerprint,
    from_json,
    from_stored_json,
    to_json,
)
from gary.spec.changes import Action, Change, changes, scaled
from gary.spec.codec import NOT_IN_CONTAINER
from gary.spec.limits import DEPTH_MAX
from tests.gary.spec.test_codec import json_values, specs, texts

VALUES: st.SearchStrategy[object] = st.sampled_from([None, True, 1.5, "", "fast", -(1 << 63), (1 << 64) - 1, [], {}])
LATER = st.dictionaries(
    st.sampled_from(["gpus", "quota", "zone"]),
    VALUES | st.dictionaries(texts, st.lists(VALUES, max_size=2), max_size=2),
    max_size=2,
)
"""Keys that this version does not know."""


def packed(value: object) -> bytes:
    """Encode ``value`` as canonical MessagePack, as every Gary version does: the keys of all maps are sorted."""

    def in_order(value: object) -> object:
        if isinstance(value, dict):
            return {key: in_order(value[key]) for key in sorted(value)}
        return [in_order(item) for item in value] if isinstance(value, list) else value

    data: bytes = msgpack.packb(in_order(value))
    return data


@st.composite
def later_specs(draw: st.DrawFn) -> dict[str, Any]:
    """Generate a spec as a newer Gary might write it: unknown keys at every level and new values for known keys."""
    spec = to_json(draw(specs)) | draw(LATER)
    for service in spec["services"].values():
        for part in (*service.get("ports", ()), service.get("healthcheck", {})):
            part |= draw(LATER)
        service |= draw(LATER) | draw(st.sampled_from([{}, {"mode": "job"}, {"replicas": {"least": 2}}]))
    return spec


@given(later_specs())
def test_a_spec_from_a_newer_gary_survives_a_round_trip(written: dict[str, Any]) -> None:
    data = packed(written)
    spec = decode(data)
    assert encode(spec) == data
    assert decode(encode(spec)) == spec
    assert json.loads(json.dumps(to_json(spec), allow_nan=False)) == written
    assert from_stored_json(to_json(spec)) == spec


@given(later_specs(), st.integers(0, 100))
def test_scaling_preserves_the_fields_from_a_newer_gary(written: dict[str, Any], count: int) -> None:
    spec = decode(packed(written))
    scalable = [service for service in spec.services if service.mode is not Mode.GLOBAL]
    for service in scalable:
        if {"mode", "replicas"} & dict(service.unread).keys():
            with pytest.raises(SpecError, match="newer version of Gary"):
                scaled(spec, {service.name: count})
            continue
        expected = {**written["services"][service.name], "replicas": count}
        if count == 1:
            del expected["replicas"]
        after = to_json(scaled(spec, {service.name: count}))
        assert after == {**written, "services": {**written["services"], service.name: expected}}


@given(later_specs())
def test_a_container_keeps_the_fingerprint_that_a_newer_gary_computed(written: dict[str, Any]) -> None:
    for service in decode(packed(written)).services:
        plain = written["services"][service.name]
        container_fields = {"name": service.name} | {key: plain[key] for key in plain.keys() - NOT_IN_CONTAINER}
        assert fingerprint(service) == hashlib.sha256(packed(container_fields)).hexdigest()[:16]


def later(**keys: Any) -> Service:
    """Return the service that this version decodes from an image and ``keys``."""
    (service,) = decode(packed({"name": "app", "services": {"web": {"image": "x", **keys}}})).services
    return service


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("gpus", 2),
        ("mode", "job"),
        ("replicas", 10_001),
        ("ports", [{"container": 80}, {"container": 81, "name": "admin"}]),
        ("healthcheck", {"test": ["CMD", "x"], "quorum": 2}),
        ("network_mode", "mesh"),
        ("image", {"name": "x"}),
    ],
)
def test_an_entry_that_cannot_be_read_is_kept_and_the_others_are_read(key: str, value: object) -> None:
    service = later(user="root", **{key: value})
    assert service.unread == ((key, packed(value)),)
    assert service.user == "root"
    assert getattr(service, key, None) == getattr(Service("web"), key, None)


def test_an_unread_entry_changes_the_fingerprint() -> None:
    assert len({fingerprint(service) for service in (later(), later(gpus=1), later(gpus=2), later(tpus=1))}) == 4


@pytest.mark.parametrize(
    ("plain", "message"),
    [
        ([], "map"),
        ({"services": {}}, "name: this required key is missing"),
        ({"name": "Ä", "services": {}}, "name"),
        ({"name": "app"}, "services: this required key is missing"),
        ({"name": "app", "services": []}, "services: must be a map"),
        ({"name": "app", "services": {"a/b": {}}}, "services.a/b"),
        ({"name": "app", "services": {"web": []}}, "services.web: must be a map"),
        ({"name": "app", "services": {f"s{i}": {} for i in range(257)}}, "the limit is 256"),
        ({"name": "app", "services": {}, "later": {b"": 1}}, "later: all keys must be strings"),
        ({"name": "app", "services": {}, "later": [b""]}, r"later\[0\]: the value cannot be represented in JSON"),
        ({"name": "app", "services": {}, "later": float("nan")}, "cannot be represented in JSON"),
        (
            {"name": "app", "services": {}, "later": json.loads("[" * 400 + "]" * 400)},
            f"more than {DEPTH_MAX} levels deep",
        ),
    ],
    ids=lambda value: str(value)[:50],
)
def test_data_that_no_gary_version_writes_is_rejected(plain: object, message: str) -> None:
    with pytest.raises(SpecError, match=message):
        decode(msgpack.packb(plain))


@given(json_values)
def test_any_stored_json_is_a_spec_or_an_error(value: object) -> None:
    for stored in (value, {"name": "app", "services": {"web": {"later": value}}, "resilience": value}):
        try:
            spec = from_stored_json(stored)
        except SpecError:
            continue
        assert decode(encode(spec)) == spec


def test_an_unknown_key_in_user_input_is_rejected_with_a_hint_to_upgrade() -> None:
    for spec, path in (
        ({"name": "app", "services": {"web": {"image": "x", "gpus": 2}}}, "services.web.gpus"),
        ({"name": "app", "services": {"web": {"image": "x"}}, "gpus": 2}, "gpus"),
        (to_json(Spec("app", (later(ports=[{"container": 80, "gpus": 2}]),))), "services.web.ports[0].gpus"),
    ):
        with pytest.raises(SpecError, match="may need a newer version") as refused:
            from_json(spec)
        assert refused.value.path == path


def test_changes_in_unread_entries_are_described_by_key_and_never_by_value() -> None:
    plain = later()
    ported = replace(plain, ports=(Port(80),))

    def described(old: Service, new: Service) -> tuple[Action, str]:
        (change,) = changes(Spec("app", (old,)), Spec("app", (new,)))
        return change.action, change.detail

    assert described(plain, later(secret="a")) == (Action.REPLACE, "secret added")
    assert described(later(secret="a"), later(secret="b")) == (Action.REPLACE, "secret changed")
    assert described(later(secret="a"), plain) == (Action.REPLACE, "secret removed")
    assert described(later(ports=[{"container": 80, "name": "a"}]), ported) == (Action.REPLACE, "ports changed")
    assert described(later(mode="job"), plain) == (Action.REPLACE, "mode changed")
    assert described(later(restart={"condition": "sometimes"}), plain) == (Action.UPDATE, "restart policy changed")
    assert described(later(secret="a"), later(secret="a")) == (Action.KEEP, "")


def test_changes_in_unread_entries_of_the_application_are_described_too() -> None:
    old, new = (decode(packed({"name": "app", "services": {}, **more})) for more in ({"zone": "a"}, {"resilience": 5}))
    assert changes(old, new) == (Change("", Action.UPDATE, "resilience 3 -> 5; zone removed"),)
