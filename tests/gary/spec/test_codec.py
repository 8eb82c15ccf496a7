"""Tests of encoding a spec as bytes and as JSON: round trips, canonical form and invalid input."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.spec import (
    SIZE_BYTES_MAX,
    Alias,
    BackupMethod,
    Condition,
    Constraint,
    Dependency,
    Device,
    DeviceRequest,
    EndpointMode,
    FailureAction,
    File,
    FileKind,
    Healthcheck,
    Hook,
    Mode,
    Mount,
    MountType,
    Network,
    Order,
    Origin,
    Partition,
    Payload,
    Pin,
    Port,
    PullPolicy,
    Replicate,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    Service,
    Spec,
    SpecError,
    TimeZone,
    Ulimit,
    Update,
    Variant,
    decode,
    encode,
    fingerprint,
    from_json,
    to_json,
)
from gary.spec.codec import NOT_IN_CONTAINER
from gary.spec.model import DataDefaults, Stopped

BASIC_FIELDS = Service(
    name="web",
    image="nginx:1",
    runtime=RuntimeName.ANY,
    command=("serve", "--fast"),
    entrypoint=(),
    environment=(("A", "1"), ("B", "")),
    labels=(("team", "blue"),),
    ports=(Port(80), Port(443, host=8443, host_ip="127.0.0.1"), Port(53, protocol="udp")),
    expose=(Port(9000),),
    mounts=(
        Mount(MountType.VOLUME, "data", "/data", external_name="old-data"),
        Mount(MountType.BIND, "/etc/hosts", "/etc/hosts", read_only=True),
        Mount(MountType.TMPFS, "", "/tmp", size_bytes=1 << 20),
    ),
    network_mode="host",
    user="1000:1000",
    working_dir="/srv",
    healthcheck=Healthcheck(test=("CMD", "true"), interval_s=1, retries=5),
    restart=RestartPolicy(RestartCondition.ON_FAILURE, delay_s=0.5, attempts_max=4, window_s=10),
    stop_grace_period_s=3,
    stop_signal="SIGINT",
    init=True,
    read_only=True,
    cap_add=("NET_ADMIN",),
    cap_drop=("ALL",),
    resources=Resources(0.5, 1 << 28, 100, 0.25, 1 << 27),
    mode=Mode.GLOBAL,
    replicas=3,
    constraints=(Constraint("node.labels.disk", True, "ssd"), Constraint("node.hostname", False, "old")),
    replicas_per_node_max=2,
    update_parallelism=0,
    partition=Partition.HOLD,
)
EVERYTHING = replace(
    BASIC_FIELDS,
    shm_size_bytes=1 << 27,
    share_data=True,
    same_everywhere=("data",),
    networks=("back", "front"),
    aliases=(Alias("api"), Alias("www", "front")),
    links=(("database", "db"),),
    endpoint_mode=EndpointMode.DNSRR,
    ingress=(Port(80, host=8080),),
    entries=(Constraint("node.hostname", True, "edge"),),
    addresses=(("back", "172.20.0.2"),),
    network_of="vpn",
    hostname="web-one",
    domainname="example.org",
    extra_hosts=("old:10.0.0.9",),
    dns=("9.9.9.9",),
    dns_search=("example.org",),
    dns_options=("ndots:2",),
    log_driver="json-file",
    log_options=(("max-size", "1m"),),
    service_labels=(("team", "blue"),),
    ulimits=(Ulimit("nofile", 1024, -1),),
    security_opt=("no-new-privileges:true",),
    sysctls=(("net.core.somaxconn", "1024"),),
    devices=(Device("/dev/net/tun", "/dev/net/tun", "rw"), Device("/dev/ttyUSB0", "/dev/modem")),
    group_add=("audio",),
    privileged=True,
    tty=True,
    stdin_open=True,
    engine_runtime="runsc",
    pid_mode="host",
    ipc_mode="host",
    depends_on=(Dependency("vpn", Condition.HEALTHY, required=False),),
    replaced_with=("0123456789abcdef",),
    update=Update(Order.START_FIRST, 1, 2, FailureAction.ROLLBACK, 0.5),
    rollback=Update(),
    rollback_parallelism=0,
    is_job=True,
    platform="linux/arm64",
    spread=("node.labels.zone", "engine.labels.rack"),
    device_requests=(DeviceRequest("nvidia", -1, (), ("gpu",), (("a", "b"),)), DeviceRequest(ids=("0",))),
    device_cgroup_rules=("c 1:3 mr",),
    uts_mode="host",
    userns_mode="host",
    cgroup_mode="host",
    settings=(("blkio_config.device_read_bps", (("/dev/sda", 1024),)),),
    mac_address="02:00:00:00:00:01",
    pull_policy=PullPolicy.NEVER,
    healthcheck_defaults=("timeout_s",),
    post_start=(Hook(("warm",), "root", True, "/srv", (("A", "1"),)),),
    pre_stop=(Hook(("drain",)),),
    backup=BackupMethod(dump=("dump",), load=("load",)),
    replicate=Replicate(3, 10.0, 45.0, 2**20),
    schedule="0 3 * * *",
    timezone=TimeZone("Europe/Berlin", ((0, 3600), (1_585_443_600, 7200))),
    docker_socket="/var/run/docker.sock",
    routing_labels=("homepage.",),
    include_data=("/kept",),
    exclude_data=("/scratch",),
    timeout_s=90.0,
    pin=Pin(Origin.PRIVATE, (Variant("linux/amd64", "sha256:" + "a" * 64, 1024),), "sha256:" + "b" * 64),
    edition="0123456789ab",
    files=(File(FileKind.SECRET, "key", "/key", 1, 2, 0o400, Payload.of(b"\0\xff"), version="a"),),
)
EVERY_FIELD = replace(EVERYTHING, floating_addresses=("192.168.1.50",), address_claim="dns", group="db")
EVERY_FIELD = replace(
    EVERY_FIELD,
    is_confined=True,
    approved_volumes=("app_data",),
    stopped=Stopped(Mode.GLOBAL, 2),
    restart_mark="0a1b",
    start_clock=7,
    is_unless_stopped=True,
    is_heal_explicit=True,
    is_at_most_once=True,
    is_only_scheduled=True,
    unnamed_in=("back",),
    ipv6_addresses=(("back", "fd00::2"),),
    colocate=False,
    local_sites=("web",),
    data_defaults=DataDefaults(Replicate(), Partition.HOLD),
    hostnames=(("1", "rabbit"),),
    is_done=True,
)
"""Also has the fields that a job cannot have, so it is not valid."""

names = st.from_regex(r"[a-z0-9][a-z0-9_-]{0,20}", fullmatch=True).filter(lambda name: name != "witness")
texts = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=20)
ports = st.builds(
    Port,
    container=st.integers(1, 65_535),
    protocol=st.sampled_from(["tcp", "udp", "sctp"]),
    host=st.none() | st.integers(1, 65_535),
)
services = st.builds(
    Service,
    name=names,
    image=texts,
    runtime=st.sampled_from(RuntimeName),
    command=st.none() | st.lists(texts, max_size=3).map(tuple),
    environment=st.dictionaries(st.sampled_from(["A", "B", "PATH"]), texts).map(lambda d: tuple(d.items())),
    labels=st.dictionaries(names, texts, max_size=3).map(lambda d: tuple(d.items())),
    ports=st.lists(ports, max_size=3, unique=True).map(tuple),
    healthcheck=st.none() | st.builds(Healthcheck, test=st.just(("CMD", "x")), interval_s=st.floats(0, 100)),
    stop_grace_period_s=st.floats(0, 1000) | st.integers(0, 1000),
    replicas=st.integers(0, 10_000),
    mode=st.sampled_from(Mode),
    cap_add=st.lists(st.sampled_from(["A", "B", "C"]), unique=True).map(tuple),
)
specs = st.builds(
    Spec,
    name=names,
    services=st.lists(services, max_size=3, unique_by=lambda service: service.name).map(tuple),
    resilience=st.integers(1, 128),
    networks=st.lists(
        st.builds(Network, names, st.booleans(), st.just("") | names), max_size=2, unique_by=lambda n: n.name
    ).map(tuple),
)


@given(specs)
def test_a_decoded_spec_encodes_to_the_same_bytes(spec: Spec) -> None:
    data = encode(spec)
    once = decode(data)
    assert encode(once) == data
    assert decode(encode(once)) == once
    assert {service.name for service in once.services} == {service.name for service in spec.services}


@given(specs)
def test_bytes_and_json_carry_the_same_spec(spec: Spec) -> None:
    assert to_json(decode(encode(spec))) == to_json(spec)
    assert msgpack.unpackb(encode(spec)) == to_json(spec)


@given(services)
def test_a_fingerprint_survives_the_codec(service: Service) -> None:
    (read,) = decode(encode(Spec("app", (service,)))).services
    assert fingerprint(read) == fingerprint(service)


def test_every_field_survives() -> None:
    networks = (Network("back", internal=True, subnet="172.20.0.0/24"), Network("front", external_name="proxy"))
    spec = Spec("app", (EVERYTHING,), resilience=5, networks=networks)
    assert decode(encode(spec)).networks == networks
    (service,) = decode(encode(spec)).services
    assert service == replace(
        EVERYTHING,
        ports=service.ports,
        constraints=service.constraints,
    )
    assert set(service.ports) == set(EVERYTHING.ports)
    assert set(service.constraints) == set(EVERYTHING.constraints)
    valid = replace(
        spec,
        services=(
            replace(EVERYTHING, endpoint_mode=EndpointMode.VIP, replicate=None, schedule=""),
            Service("vpn", image="vpn", mode=Mode.GLOBAL),
        ),
    )
    assert from_json(to_json(valid)) == decode(encode(valid))


def test_the_order_of_unordered_fields_does_not_change_the_bytes() -> None:
    reordered = replace(
        EVERYTHING,
        environment=tuple(reversed(EVERYTHING.environment)),
        ports=tuple(reversed(EVERYTHING.ports)),
        constraints=tuple(reversed(EVERYTHING.constraints)),
        stop_grace_period_s=3.0,
    )
    other = Service(name="a", image="x")
    assert encode(Spec("app", (EVERYTHING, other))) == encode(Spec("app", (other, reordered)))
    assert fingerprint(reordered) == fingerprint(EVERYTHING)


def test_the_basic_fields_keep_their_bytes_and_fingerprints() -> None:
    """Otherwise an upgrade would replace every container. The expected values were computed by commit 2cad500."""
    database = Service("db", image="postgres:16")
    process = Service("worker", runtime=RuntimeName.PROCESS, command=("sleep", "600"))
    assert [fingerprint(service) for service in (BASIC_FIELDS, database, process)] == [
        "c7883a9199002aff",
        "ea245207a69e2dbe",
        "fd2681f3c601f799",
    ]
    data = encode(Spec("app", (BASIC_FIELDS, database), resilience=5))
    assert hashlib.sha256(data).hexdigest() == "5613c3ff7c7d3a40f94c20d27b98e8a2d2c75889c39f284deadbfa19da48ed6e"


def test_defaults_take_no_bytes() -> None:
    assert to_json(Spec("app", (Service("web", image="nginx"),))) == {
        "name": "app",
        "services": {"web": {"image": "nginx"}},
    }


@given(st.binary(max_size=200))
def test_any_bytes_are_a_spec_or_an_error(data: bytes) -> None:
    try:
        spec = decode(data)
    except SpecError:
        return
    assert decode(encode(spec)) == spec


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=12,
)


@given(json_values)
def test_any_json_is_a_spec_or_an_error(value: object) -> None:
    with pytest.raises(SpecError):
        from_json({"name": "app", "services": {"web": {"image": "x", "ports": [value]}}, "resilience": value})


@given(st.sampled_from(sorted(to_json(Spec("app", (EVERYTHING,)))["services"]["web"])), json_values)
def test_any_value_under_any_key_is_accepted_or_an_error_at_that_path(key: str, value: object) -> None:
    try:
        spec = from_json({"name": "app", "services": {"web": {"image": "x", "command": ["y"], key: value}}})
    except SpecError as error:
        refusal = error
    else:
        assert from_json(to_json(spec)) == spec
        return
    assert refusal.path.startswith("services.web")
    assert refusal.reason


def _service(**keys: Any) -> dict[str, Any]:
    return {"name": "app", "services": {"web": {"image": "nginx", **keys}}}


BAD: list[tuple[object, str, str]] = [
    (None, "", "must be a map"),
    ([], "", "must be a map"),
    ({}, "name", "is missing"),
    ({"name": "app"}, "services", "is missing"),
    ({"name": "app", "services": {}}, "services", "at least one"),
    ({"name": "App", "services": {}}, "name", "a-z"),
    ({"name": "a" * 64, "services": {}}, "name", "a-z"),
    ({"name": "app\n", "services": {}}, "name", "a-z"),
    ({"name": "app", "services": {"witness": {"image": "x"}}}, "services.witness", "reserved by Gary"),
    ({"name": "app", "services": {"We b": {"image": "x"}}}, "services.We b", "a-z"),
    ({"name": "app", "services": {1: {}}}, "services", "must be strings"),
    ({"name": "app", "services": {"web": {}}}, "services.web", "needs an image"),
    (_service(runtime="process"), "services.web", "needs a command"),
    (_service(runtime="podman"), "services.web.runtime", "docker, process, any"),
    (_service(colour="red"), "services.web.colour", "unknown key"),
    (_service(replicas=10_001), "services.web.replicas", "between 0 and 10000"),
    (_service(replicas=True), "services.web.replicas", "whole number"),
    (_service(replicas=1.0), "services.web.replicas", "whole number"),
    (_service(stop_grace_period_s=float("nan")), "services.web.stop_grace_period_s", "between 0 and"),
    (_service(stop_grace_period_s=-1), "services.web.stop_grace_period_s", "between 0 and"),
    (_service(ports=[{"container": 0}]), "services.web.ports[0].container", "65535"),
    (_service(ports=[{"host": 1}]), "services.web.ports[0].container", "missing"),
    (_service(ingress=[{"container": 1}]), "services.web.ingress[0].host", "missing"),
    (_service(ingress=[{"container": 1, "host": 1, "host_ip": "127.0.0.1"}]), "services.web.ports", "all addresses"),
    (_service(ports=[{"container": 1, "protocol": "icmp"}]), "services.web.ports[0].protocol", "tcp"),
    (_service(environment={"A=B": "x"}), "services.web.environment", "without '='"),
    (_service(environment={"A": 1}), "services.web.environment.A", "must be a string"),
    (_service(environment={"A": "\0"}), "services.web.environment.A", "NUL"),
    (_service(environment={"A": "\ud800"}), "services.web.environment.A", "Unicode"),
    (_service(mounts=[{"type": "bind", "source": "x", "target": "/x"}]), "services.web.mounts[0].source", "absolute"),
    (_service(constraints=[{"attribute": "node.role"}]), "services.web.constraints[0].attribute", "node.id"),
    (_service(network_mode="overlay"), "services.web.network_mode", "bridge, host, none"),
    (_service(command="x"), "services.web.command", "list"),
    (_service(cap_add=["net admin"]), "services.web.cap_add[0]", "capability"),
    ({**_service(), "resilience": 0}, "resilience", "between 1 and 128"),
    (_service(environment={f"V{i}": "x" * 100_000 for i in range(12)}), "", "bytes"),
    ({"name": "app", "services": {f"s{i}": {"image": "x"} for i in range(300)}}, "services", "the limit is 256"),
]  # fmt: skip


@pytest.mark.parametrize(("value", "path", "reason"), BAD, ids=lambda value: str(value)[:60])
def test_bad_json_is_refused_with_its_path_and_a_reason(value: object, path: str, reason: str) -> None:
    with pytest.raises(SpecError) as raised:
        from_json(value)
    assert raised.value.path == path
    assert reason in raised.value.reason


def test_oversized_input_is_rejected_before_parsing() -> None:
    with pytest.raises(SpecError, match=r"too large: .* the limit is"):
        decode(b"\x80" * (SIZE_BYTES_MAX + 1))


def test_deep_nesting_is_rejected() -> None:
    with pytest.raises(SpecError):
        decode(b"\x91" * 100_000)


def test_a_spec_that_could_not_be_decoded_is_not_encoded() -> None:
    with pytest.raises(SpecError, match="replicas"):
        encode(Spec("app", (Service("web", image="x", replicas=-1),)))
    with pytest.raises(SpecError, match="duplicate service name"):
        encode(Spec("app", (Service("web"), Service("web"))))


def test_the_fingerprint_ignores_exactly_the_fields_that_do_not_affect_a_container() -> None:
    plain = Service(name="web")
    for field in ("mode", "replicas", "constraints", "replicas_per_node_max", "update_parallelism", "partition"):
        assert field in NOT_IN_CONTAINER
    for field in sorted(Service.__dataclass_fields__.keys() - {"unread"}):
        changed = replace(plain, **{field: getattr(EVERY_FIELD if field == "ipv6_addresses" else EVERYTHING, field)})
        expected = field in NOT_IN_CONTAINER or field == "name"
        assert (fingerprint(changed) == fingerprint(plain)) is expected, field
