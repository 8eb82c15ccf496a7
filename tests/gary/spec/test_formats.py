"""Tests of the format that a spec requires. The format table must list every field that 0.1.0 cannot read."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

import pytest

from gary.formats import FIRST, READS
from gary.spec import (
    Constraint,
    Healthcheck,
    Mount,
    MountType,
    Payload,
    Port,
    PullPolicy,
    Resources,
    RestartPolicy,
    Service,
    Spec,
    decode,
    encode,
    needed_format,
    needs,
    within,
)
from tests.gary.spec.test_codec import ALL_OF_0_1, EVERY_FIELD

PLAIN = Service("db", image="postgres:16")
LATER: dict[type, dict[str, Any]] = {
    Port: {"host_range": "9090-9095"},
    Mount: {"flags": ("nocopy",), "subpath": "a", "driver": "b", "options": (("c", ""),), "labels": (("d", ""),)}
    | {"beside": "e", "payload": Payload.of(b"f"), "imprint": "g", "replaces": ("h",)},
}
READ_BY_0_1 = {
    Port: "container protocol host host_ip",
    Mount: "type source target read_only external_name size_bytes",
    Healthcheck: "test interval_s timeout_s retries start_period_s start_interval_s",
    RestartPolicy: "condition delay_s attempts_max window_s",
    Resources: "limit_cpus limit_memory_bytes limit_pids reserve_cpus reserve_memory_bytes",
    Constraint: "attribute equal value",
    Service: "name image runtime command entrypoint environment labels ports expose mounts network_mode user "
    "working_dir healthcheck restart stop_grace_period_s stop_signal init read_only cap_add cap_drop resources mode "
    "replicas constraints replicas_per_node_max update_parallelism partition",
}


def test_a_spec_that_0_1_0_can_read_needs_only_the_first_format() -> None:
    spec = Spec("app", (ALL_OF_0_1, PLAIN), resilience=5)
    assert (needed_format(spec), needs(spec)) == (FIRST, ())


@pytest.mark.parametrize("field", sorted({field.name for field in fields(Service)} - {"unread"}))
def test_each_field_that_0_1_0_cannot_read_needs_a_later_format(field: str) -> None:
    spec = Spec("app", (replace(PLAIN, **{field: getattr(EVERY_FIELD, field)}),))
    is_later = field not in READ_BY_0_1[Service].split()
    assert (needed_format(spec) > FIRST, len(needs(spec))) == (is_later, is_later)
    assert needed_format(spec) <= READS


@pytest.mark.parametrize("part", [part for part in READ_BY_0_1 if part is not Service])
def test_nested_types_have_no_fields_that_the_format_table_omits(part: type) -> None:
    """A new field of a port or a mount also needs a later format, and must be added to the table."""
    assert [field.name for field in fields(part)] == [*READ_BY_0_1[part].split(), *LATER.get(part, ())]


def test_each_later_field_of_a_port_or_a_mount_survives_and_needs_a_later_format() -> None:
    mount = Mount(MountType.BIND, "/data", "/data")
    services = [replace(PLAIN, mounts=(replace(mount, **{field: value}),)) for field, value in LATER[Mount].items()]
    services.append(replace(PLAIN, ports=(Port(80, **LATER[Port]),)))
    services.append(replace(PLAIN, constraints=(Constraint("node.platform.os", True, "linux"),)))
    for spec in (Spec("app", (service,)) for service in services):
        assert (decode(encode(spec)), needed_format(spec)) == (spec, 2)


def test_the_first_format_drops_pull_policy_missing_but_no_other_policy() -> None:
    missing, never = (Spec("app", (replace(PLAIN, pull_policy=PullPolicy(policy)),)) for policy in ("missing", "never"))
    assert within(missing, FIRST) == Spec("app", (PLAIN,))
    assert (within(missing, 2), within(never, FIRST)) == (missing, never)


def test_fields_that_need_a_later_format_are_reported_by_their_compose_names() -> None:
    web = Service("web", image="x", shm_size_bytes=1, unread=(("gpus", b"\x02"),))
    spec = Spec("app", (replace(PLAIN, shm_size_bytes=1), web), unread=(("zones", b"\x02"),))
    assert needs(spec) == ("services.db.shm_size", "services.web.shm_size", "services.web.gpus", "zones")


def test_unread_entries_need_the_first_format_that_preserves_them() -> None:
    assert needed_format(Spec("app", (replace(PLAIN, unread=(("gpus", b"\x02"),)),))) == 2
    assert needed_format(Spec("app", (PLAIN,), unread=(("zones", b"\x02"),))) == 2
