"""``x-gary.replicate`` and ``partition: failover``, from a Compose file to the stored spec."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.spec import Partition, Replicate, Spec, SpecError, decode, encode, from_json, to_json
from gary.spec.changes import Action, changes, scaled
from gary.spec.replication_faults import replicated_groups

HOLD, HEAL, FAILOVER = Partition.HOLD, Partition.HEAL, Partition.FAILOVER
DEFAULT = Replicate()
Yaml = dict[str, Any]


def service(*volumes: str, other: Yaml | None = None, **gary: object) -> Yaml:
    return {"image": "img", "volumes": list(volumes), "x-gary": gary, **(other or {})}


def parse(top: Yaml | None = None, **services: Yaml) -> Spec:
    file = {"name": "shop", "services": services, "volumes": {"data": {}, "more": {}}, "x-gary": top or {}}
    return load(None, {}, text=json.dumps(file))


def settings(spec: Spec) -> dict[str, tuple[Replicate | None, Partition]]:
    return {service.name: (service.replicate, service.partition) for service in spec.services}


def replicas(count: int) -> Yaml:
    return {"deploy": {"replicas": count}}


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (True, DEFAULT),
        ({}, DEFAULT),
        ({"every": "1m"}, Replicate(is_default_explicit=True)),
        ({"every": "10s"}, Replicate(every_s=10, max_data_loss_s=30)),
        ({"copies": 5, "every": "1s", "max_data_loss": "1m", "history": "2g"}, Replicate(5, 1, 60, 2**31)),
    ],
)
def test_a_service_without_declared_mounts_replicates_if_it_says_so_and_holds(
    written: object, expected: Replicate
) -> None:
    spec = parse(db=service(replicate=written))
    assert settings(spec) == {"db": (expected, HOLD)}
    assert decode(encode(spec)) == spec


def test_the_top_level_settings_cover_only_the_services_that_write_data() -> None:
    spec = parse(
        {"replicate": True, "partition": "failover"},
        named=service("data:/d"),
        path=service("/srv/a:/d"),
        anonymous=service("/d"),
        own=service("/srv/b:/d", replicate={"copies": 1}, partition="heal"),
        reader=service("data:/d:ro"),
        stateless=service("/var/run/docker.sock:/s"),
        everywhere=service("more:/d", other={"deploy": {"mode": "global"}}),
        excepted=service("/srv/c:/d", replicate=False),
    )
    assert settings(spec) == {
        **dict.fromkeys(("named", "path", "anonymous"), (DEFAULT, FAILOVER)),
        "own": (Replicate(copies=1), HEAL),
        **dict.fromkeys(("reader", "stateless"), (None, HEAL)),
        **dict.fromkeys(("everywhere", "excepted"), (None, HOLD)),
    }


def test_the_top_level_partition_applies_without_replication() -> None:
    spec = parse({"partition": "heal"}, cache=service("data:/d"))
    assert settings(spec) == {"cache": (None, HEAL)}


def test_services_that_share_data_get_the_settings_of_the_one_that_has_them() -> None:
    spec = parse(
        {"replicate": {"copies": 3}},
        a=service("data:/d"),
        b=service("data:/d", "more:/m", replicate=True, partition="failover"),
        c=service("more:/m"),
        sidecar=service("/cache", other={"network_mode": "service:a"}),
    )
    assert set(settings(spec).values()) == {(DEFAULT, FAILOVER)}


@pytest.mark.parametrize(
    ("services", "key", "reason"),
    [
        ({"a": service(replicate="maybe")}, "a.x-gary.replicate", "expected true or false"),
        ({"a": service(replicate={"copies": 0})}, "a.x-gary.replicate.copies", "between 1 and 5"),
        ({"a": service(replicate={"copies": 6})}, "a.x-gary.replicate.copies", "between 1 and 5"),
        ({"a": service(replicate={"every": "999ms"})}, "a.x-gary.replicate.every", "between 1s and"),
        ({"a": service(replicate={"max_data_loss": "1m"})}, "a.x-gary.replicate.max_data_loss", "which is not set"),
        (
            {"a": service(replicate={"every": "9s", "max_data_loss": "9s"})},
            "a.x-gary.replicate.max_data_loss",
            "longer than every",
        ),
        ({"a": service(replicate={"history": "much"})}, "a.x-gary.replicate.history", "invalid size"),
        ({"a": service(replicate={"evry": "1s"})}, "a.x-gary.replicate.evry", "unknown"),
        ({"a": service("data:/d", partition="failover")}, "a.x-gary.partition", "needs replicate"),
        ({"a": service(replicate=True, other={"deploy": {"mode": "global"}})}, "a.x-gary.replicate", "global service"),
        (
            {"a": {"command": "true", "x-gary": {"runtime": "process", "replicate": True}}},
            "a.x-gary.replicate",
            "only containers",
        ),
        ({"a": service(replicate={"size": "much"})}, "a.x-gary.replicate.size", "invalid size"),
        ({"a": service("data:/d", exclude_data=["more"])}, "a.x-gary.exclude_data[0]", "does not mount"),
        ({"a": service("/d", exclude_data=["/d"])}, "a.x-gary.exclude_data", "anonymous volume"),
        ({"a": service("/x/y:/d", exclude_data=["/x/y"]), "b": service("/x:/d")}, "a.x-gary.exclude_data", "service b"),
        ({"a": service("data:/d", include_data=["data"])}, "a.x-gary.include_data", "not a path of the host"),
        ({"a": service("/dev/sda:/d", include_data=["/d"])}, "a.x-gary.include_data", "a device"),
        ({"a": service("/x:/d", include_data=["/x"], exclude_data=["/d"])}, "a.x-gary.include_data", "also in"),
        (
            {"a": service("data:/d", replicate=True), "b": service("data:/d", replicate={"copies": 1})},
            "b.x-gary.replicate",
            "differs from replicate of service a",
        ),
        (
            {"a": service("data:/d", replicate=True), "b": service("data:/d", replicate=False, partition="heal")},
            "b.x-gary.replicate",
            "also writes data",
        ),
        (
            {"a": service("data:/d", replicate=True, partition="heal"), "b": service("data:/d:ro", partition="hold")},
            "b.x-gary.partition",
            "differs from partition of service a",
        ),
        (
            {"a": service("data:/d", replicate=True, other=replicas(2)), "b": service("data:/d", other=replicas(2))},
            "a.deploy.replicas",
            "exactly one replica",
        ),
    ],
)
def test_invalid_settings_are_refused_at_their_key(services: dict[str, Yaml], key: str, reason: str) -> None:
    with pytest.raises(ComposeErrors) as raised:
        parse(None, **services)
    (error,) = raised.value.errors
    assert (error.key, reason in error.reason) == (f"services.{key}", True), error


def test_a_size_is_stored() -> None:
    spec = parse(db=service("data:/d", replicate={"size": "4g"}))
    assert settings(decode(encode(spec))) == {"db": (Replicate(size_bytes=2**32), HOLD)}


def test_scaling_cannot_regroup_services_that_share_replicated_data() -> None:
    spec = parse({"replicate": True}, a=service("data:/d"), b=service("data:/d"), alone=service("more:/d"))
    spec = scaled(spec, {"b": 3, "alone": 3})
    for count in (0, 2):
        with pytest.raises(SpecError, match="exactly one replica"):
            scaled(spec, {"a": count})
    assert scaled(spec, {"a": 0, "b": 0}) != spec


def test_changing_the_settings_replaces_no_container() -> None:
    before, after = (parse(db=service("data:/d", replicate={"copies": copies})) for copies in (1, 2))
    assert [change.action for change in changes(before, after)] == [Action.UPDATE]


@pytest.mark.parametrize("wrong", [Replicate(copies=0), Replicate(every_s=0.5), Replicate(max_data_loss_s=60), None])
def test_the_api_refuses_what_the_parser_refuses(wrong: Replicate | None) -> None:
    spec = parse(db=service(replicate=True, partition="failover"))
    with pytest.raises(SpecError, match="replicate"):
        from_json(to_json(replace(spec, services=(replace(spec.services[0], replicate=wrong),))))


GARY = st.fixed_dictionaries(
    {},
    optional={
        "replicate": st.sampled_from([True, False, {"every": "1.1s"}]),
        "partition": st.sampled_from(["heal", "hold", "failover"]),
    },
)
VOLUMES = st.lists(st.sampled_from(["data:/d", "data:/r:ro", "more:/m", "more:/s:ro", "/anonymous"]), unique=True)


@given(GARY, st.dictionaries(st.sampled_from("abc"), st.tuples(VOLUMES, GARY), min_size=1))
def test_an_accepted_file_keeps_explicit_settings_and_gives_each_group_one_setting(
    top: Yaml, written: dict[str, tuple[list[str], Yaml]]
) -> None:
    try:
        spec = parse(top, **{name: service(*mounts, **own) for name, (mounts, own) in written.items()})
    except ComposeErrors as refusal:
        hints = [error.hint for error in refusal.errors]
        assert all(hints)
        return
    assert decode(encode(spec)) == spec
    for each in spec.services:
        own = written[each.name][1]
        assert each.partition == own.get("partition", each.partition)
        assert bool(each.replicate) == bool(own.get("replicate", each.replicate))
    for group in replicated_groups(spec):
        assert len({(each.replicate, each.partition) for each in group if each.replicate}) == 1


def test_services_with_one_group_name_need_the_same_settings_and_one_replica() -> None:
    db, top = service("data:/d"), {"replicate": True}
    spec = parse(top, db=db, web=service("more:/m", group="db"))
    assert [[each.name for each in group] for group in replicated_groups(spec)] == [["db", "web"]]
    assert [change.action for change in changes(parse(top, db=db, web=service("more:/m")), spec)] == [
        Action.KEEP,
        Action.UPDATE,
    ]
    for reason, web in {
        "but the two are one group": service("more:/m", group="db", partition="heal"),
        "must be 1 while the service is in one group with db": service("more:/m", other=replicas(2), group="db"),
        "invalid": service("more:/m", group="a/b"),
    }.items():
        with pytest.raises(ComposeErrors, match=reason):
            parse(top, db=db, web=web)


NUMBERS = st.integers(-1, 6) | st.floats() | st.none() | st.just(2**70)


@given(st.dictionaries(st.sampled_from(["copies", "every_s", "max_data_loss_s", "history_bytes", "later"]), NUMBERS))
def test_any_settings_from_a_client_are_refused_or_read_unchanged_within_the_limits(plain: Yaml) -> None:
    with suppress(SpecError):
        replicate = (
            from_json({"name": "shop", "services": {"db": {"image": "img", "replicate": plain}}}).services[0].replicate
        )
        assert replicate is not None
        assert 1 <= replicate.copies <= 5
        assert 1 <= replicate.every_s < replicate.max_data_loss_s
        assert replicate == Replicate(**plain)
