"""Tests building Docker API requests and parsing responses, including malformed ones."""

from __future__ import annotations

import json
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.base import ContainerState, Health, Labels, LogChunk, PublishedPort, StartRequest, volume_name
from gary.runtime.docker import container_config
from gary.runtime.docker.logs import LogFrames
from gary.runtime.errors import StartRefused
from gary.spec import Device, Mount, MountType, Port, Service, Ulimit

LABELS = Labels("d", "web/0", "1", "a", "n")
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=8,
)
KEYS = (
    "Id",
    "Names",
    "Labels",
    "State",
    "Status",
    "Ports",
    "Config",
    "Name",
    "NetworkSettings",
    "Health",
    "ExitCode",
    "Mounts",
)


def entry(**changes: Any) -> dict[str, Any]:
    plain = {
        "Id": "1",
        "Names": ["/web"],
        "Labels": container_config.engine_labels("web", LABELS),
        "State": "running",
        "Status": "Up 3 seconds",
        "Ports": [],
    }
    return {**plain, **changes}


def inspection(**changes: Any) -> dict[str, Any]:
    plain = {
        "Id": "1",
        "Name": "/web",
        "Config": {"Labels": container_config.engine_labels("web", LABELS)},
        "State": {"Status": "running"},
    }
    return {**plain, **changes}


def test_labels_round_trip() -> None:
    assert container_config.labels_of(container_config.engine_labels("web", LABELS), ["/web"]) == LABELS


@pytest.mark.parametrize(
    "missing", sorted(container_config.engine_labels("web", LABELS).keys() - {container_config.LABEL_WIRING})
)
def test_a_container_that_lacks_a_label_is_not_ours(missing: str) -> None:
    labels = container_config.engine_labels("web", LABELS)
    del labels[missing]
    assert container_config.summary_of(entry(Labels=labels)) is None


@given(st.lists(st.sampled_from(["/web", "/angry_bohr", "/angry_bohr/web", "/web/db"]), unique=True))
def test_a_container_is_recognized_by_its_own_name_despite_link_aliases(names: list[str]) -> None:
    summary = container_config.summary_of(entry(Names=names))
    assert (summary and summary.name) == ("web" if "/web" in names else None)


def test_an_inspected_container_with_another_name_than_we_gave_it_is_not_ours() -> None:
    assert container_config.inspected(inspection()) is not None
    assert container_config.inspected(inspection(Name="/angry_bohr")) is None


@pytest.mark.parametrize(
    ("state", "status", "seen"),
    [
        ("running", "Up 2 minutes", (ContainerState.RUNNING, Health.NONE, None)),
        ("running", "Up 2 seconds (health: starting)", (ContainerState.RUNNING, Health.STARTING, None)),
        ("running", "Up 2 hours (healthy)", (ContainerState.RUNNING, Health.HEALTHY, None)),
        ("running", "Up About a minute (unhealthy)", (ContainerState.RUNNING, Health.UNHEALTHY, None)),
        ("paused", "Up 2 hours (Paused)", (ContainerState.RUNNING, Health.NONE, None)),
        ("stopping", "Stopping", (ContainerState.RUNNING, Health.NONE, None)),
        ("created", "Created", (ContainerState.CREATED, Health.NONE, None)),
        ("exited", "Exited (137) 3 seconds ago", (ContainerState.EXITED, Health.NONE, 137)),
        ("dead", "Dead", (ContainerState.EXITED, Health.NONE, None)),
        ("something new", "", (ContainerState.EXITED, Health.NONE, None)),
    ],
)
def test_the_status_line_gives_state_health_and_exit_code(
    state: str, status: str, seen: tuple[ContainerState, Health, int | None]
) -> None:
    summary = container_config.summary_of(entry(State=state, Status=status))
    assert summary is not None
    assert (summary.state, summary.health, summary.exit_code) == seen


def test_a_port_that_is_published_on_every_address_is_one_port() -> None:
    port = {"PrivatePort": 80, "PublicPort": 32768, "Type": "tcp"}
    summary = container_config.summary_of(
        entry(Ports=[{**port, "IP": "::"}, {**port, "IP": "0.0.0.0"}, {"PrivatePort": 90, "Type": "tcp"}])
    )
    assert summary is not None
    assert summary.ports == (PublishedPort(80, "tcp", "0.0.0.0", 32768),)


@pytest.mark.parametrize("address", [{}, {"IP": ""}, {"IP": "0.0.0.0"}])
def test_a_port_without_an_address_is_published_on_every_one(address: dict[str, str]) -> None:
    """Podman leaves the address out of its list, and empty in an inspection."""
    summary = container_config.summary_of(
        entry(Ports=[{"PrivatePort": 80, "PublicPort": 8080, "Type": "tcp", **address}])
    )
    host = {"HostIp": address.get("IP", ""), "HostPort": "8080"}
    read = container_config.inspected(inspection(NetworkSettings={"Ports": {"80/tcp": [host]}}))
    assert summary is not None
    assert read is not None
    assert summary.ports == read[0].ports == (PublishedPort(80, "tcp", "0.0.0.0", 8080),)


@pytest.mark.parametrize("health", [{}, {"Health": None}, {"Health": {"Status": "", "FailingStreak": 0, "Log": None}}])
def test_a_container_without_a_health_check_has_no_health(health: dict[str, Any]) -> None:
    """Podman reports this with an empty status."""
    read = container_config.inspected(inspection(State={"Status": "running", **health}))
    assert read is not None
    assert read[0].health is Health.NONE


def test_a_container_whose_health_is_reset_after_a_pause_is_starting() -> None:
    """Podman 5 reports this with the status ``reset``."""
    read = container_config.inspected(inspection(State={"Status": "running", "Health": {"Status": "reset"}}))
    assert read is not None
    assert read[0].health is Health.STARTING


@pytest.mark.parametrize(
    ("status", "state"),
    [
        ("Up 3 seconds", {"Status": "running"}),
        ("Up 3 seconds (health: starting)", {"Status": "running", "Health": {"Status": "starting"}}),
        ("Up 3 seconds (healthy)", {"Status": "running", "Health": {"Status": "starting"}}),
        ("Up 3 seconds (unhealthy)", {"Status": "running", "Health": {"Status": "unhealthy"}}),
        ("Up 3 seconds (Paused)", {"Status": "paused"}),
    ],
)
def test_an_unchanged_list_entry_needs_no_new_inspection(status: str, state: dict[str, Any]) -> None:
    summary = container_config.summary_of(entry(State=state["Status"], Status=status))
    read = container_config.inspected(inspection(State=state))
    assert summary is not None
    assert read is not None
    assert summary.sign == read[1].sign


def test_labels_name_the_application_service_and_replica_and_a_container_without_them_is_still_adopted() -> None:
    public = {"gary.application": "shop", "gary.service": "web", "gary.replica": "2"}
    request = StartRequest("web", "shop", Labels("d", "web/2", "1", "a", "n"), Service("web", image="i"), "2")
    labels = container_config.configuration(request, (1, 41))["Labels"]
    assert labels.items() >= public.items()
    private = {key: value for key, value in labels.items() if key not in public}
    assert container_config.labels_of(private, ["/web"]) == request.labels


def test_a_container_does_not_inherit_ports_from_the_labels_of_a_committed_image() -> None:
    earlier = Service("web", image="i", network_mode="host", ports=(Port(80),))
    labels: dict[str, str] = {}
    for service in (earlier, Service("web", image="made-of-it", network_mode="host")):
        labels |= container_config.configuration(StartRequest("web", "app", LABELS, service, "0"), (1, 41))["Labels"]
    summary = container_config.summary_of(entry(Labels=labels))
    assert summary is not None
    assert summary.ports == ()


@given(st.dictionaries(st.sampled_from(KEYS), JSON))
def test_any_entry_is_read_or_malformed(changes: dict[str, Any]) -> None:
    for read, plain in ((container_config.summary_of, entry), (container_config.inspected, inspection)):
        try:
            read(plain(**changes))
        except container_config.MALFORMED:
            continue


@given(st.binary(max_size=64) | JSON.map(lambda value: json.dumps(value).encode()))
def test_parsing_any_event_or_progress_line_never_raises(line: bytes) -> None:
    assert isinstance(container_config.event_of(line), container_config.EngineEvent)
    assert isinstance(container_config.progress_error(line), str)


@given(
    st.lists(st.tuples(st.sampled_from([1, 2]), st.binary(min_size=1, max_size=20)), max_size=6),
    st.lists(st.integers(0, 200), max_size=8),
)
def test_log_frames_are_parsed_however_the_stream_is_split(written: list[tuple[int, bytes]], cuts: list[int]) -> None:
    stream = b"".join(bytes([kind, 0, 0, 0]) + len(data).to_bytes(4, "big") + data for kind, data in written)
    edges = [0, *sorted(min(cut, len(stream)) for cut in cuts), len(stream)]
    frames = LogFrames()
    chunks = [chunk for start, end in pairwise(edges) for chunk in frames.feed(stream[start:end])]
    for name, kind in (("stdout", 1), ("stderr", 2)):
        assert b"".join(c.data for c in chunks if c.stream == name) == b"".join(d for k, d in written if k == kind)


def test_lines_that_arrive_together_are_one_chunk_for_each_run_of_a_stream() -> None:
    stream = b"".join(bytes([kind, 0, 0, 0, 0, 0, 0, 2]) + b"a\n" for kind in (1, 1, 2, 1))
    expected = [LogChunk("stdout", b"a\na\n"), LogChunk("stderr", b"a\n"), LogChunk("stdout", b"a\n")]
    assert LogFrames().feed(stream) == expected


@given(st.binary(max_size=200))
def test_any_bytes_parse_as_log_chunks(data: bytes) -> None:
    chunks = LogFrames().feed(data)
    assert all(isinstance(chunk, LogChunk) and chunk.data for chunk in chunks)


@pytest.mark.parametrize(
    ("image", "meant"),
    [
        ("busybox", "busybox:latest"),
        ("busybox:1", "busybox:1"),
        ("host:5000/a/b", "host:5000/a/b:latest"),
        ("host:5000/a/b:2", "host:5000/a/b:2"),
        ("a@sha256:00", "a@sha256:00"),
    ],
)
def test_an_image_without_a_tag_means_the_latest(image: str, meant: str) -> None:
    assert container_config.tagged(image) == meant


def test_a_time_of_never_is_zero() -> None:
    assert container_config.seconds_of("0001-01-01T00:00:00Z") == 0.0
    assert container_config.seconds_of("1970-01-01T00:00:01.500000001Z") == 1.5


def test_volumes_are_named_after_the_application_unless_they_have_a_name_of_their_own() -> None:
    assert volume_name("shop", Mount(MountType.VOLUME, "data", "/d")) == "shop_data"
    assert volume_name("shop", Mount(MountType.VOLUME, "data", "/d", external_name="own")) == "own"
    assert volume_name("shop", Mount(MountType.VOLUME, "", "/d")) == ""


def test_a_service_with_unknown_fields_is_refused() -> None:
    service = Service("web", image="i", unread=(("gpus", b"\x02"), ("zone", b"\xa1a")))
    with pytest.raises(StartRefused, match="the service uses gpus, zone, which needs a newer version"):
        container_config.configuration(StartRequest("x", "app", LABELS, service, "0"), (1, 41))


def test_unset_fields_are_left_to_the_image_and_the_engine() -> None:
    body = container_config.configuration(StartRequest("x", "app", LABELS, Service("web", image="i"), "0"), (1, 41))
    assert not {"Cmd", "Entrypoint", "User", "WorkingDir", "StopSignal", "Healthcheck"} & set(body)
    assert not {"Hostname", "Domainname"} & set(body)
    assert not {"Memory", "NanoCpus", "PidsLimit", "ShmSize"} & set(body["HostConfig"])
    assert not {"ExtraHosts", "Dns", "DnsSearch", "DnsOptions"} & set(body["HostConfig"])
    emptied = Service("web", image="i", entrypoint=(), command=())
    body = container_config.configuration(StartRequest("x", "app", LABELS, emptied, "0"), (1, 41))
    assert (body["Entrypoint"], body["Cmd"]) == ([], [])


@pytest.mark.parametrize("network_mode", ["bridge", "host", "none"])
def test_a_container_gets_the_hostname_and_dns_settings_of_its_service(network_mode: str) -> None:
    service = Service(
        "web",
        image="i",
        network_mode=network_mode,
        hostname="web-one",
        domainname="example.org",
        extra_hosts=("old:10.0.0.9", "node:host-gateway", "six:::1"),
        dns=("9.9.9.9", "1.1.1.1"),
        dns_search=("example.org",),
        dns_options=("ndots:2",),
    )
    body = container_config.configuration(StartRequest("x", "app", LABELS, service, "0"), (1, 41))
    assert (body["Hostname"], body["Domainname"]) == ("web-one", "example.org")
    assert {key: body["HostConfig"][key] for key in ("ExtraHosts", "Dns", "DnsSearch", "DnsOptions")} == {
        "ExtraHosts": ["old:10.0.0.9", "node:host-gateway", "six:::1"],
        "Dns": ["9.9.9.9", "1.1.1.1"],
        "DnsSearch": ["example.org"],
        "DnsOptions": ["ndots:2"],
    }


def test_a_container_gets_the_engine_options_of_its_service() -> None:
    service = Service(
        "web",
        image="i",
        log_options=(("max-size", "1m"),),
        service_labels=(("team", "blue"),),
        ulimits=(Ulimit("nofile", 1024, -1),),
        security_opt=("no-new-privileges:true",),
        sysctls=(("net.core.somaxconn", "1024"),),
        devices=(Device("/dev/ttyUSB0", "/dev/modem", "rw"),),
        group_add=("audio",),
        privileged=True,
        tty=True,
        stdin_open=True,
        engine_runtime="runsc",
        pid_mode="host",
        ipc_mode="private",
    )
    plain = container_config.configuration(StartRequest("x", "app", LABELS, Service("web", image="i"), "0"), (1, 41))
    body = container_config.configuration(StartRequest("x", "app", LABELS, service, "0"), (1, 41))
    assert body == plain | {"Tty": True, "OpenStdin": True, "HostConfig": body["HostConfig"]}
    assert body["HostConfig"] == plain["HostConfig"] | {
        "LogConfig": {"Type": "", "Config": {"max-size": "1m"}},
        "Ulimits": [{"Name": "nofile", "Soft": 1024, "Hard": -1}],
        "SecurityOpt": ["no-new-privileges:true"],
        "Sysctls": {"net.core.somaxconn": "1024"},
        "Devices": [{"PathOnHost": "/dev/ttyUSB0", "PathInContainer": "/dev/modem", "CgroupPermissions": "rw"}],
        "GroupAdd": ["audio"],
        "Privileged": True,
        "Runtime": "runsc",
        "PidMode": "host",
        "IpcMode": "private",
    }


@given(st.lists(st.binary(min_size=1, max_size=20), min_size=1, max_size=4))
def test_terminal_output_is_passed_through_unchanged(parts: list[bytes]) -> None:
    parts[0] = b"$ " + parts[0]
    frames = LogFrames()
    chunks = [chunk for part in parts for chunk in frames.feed(part)]
    assert {chunk.stream for chunk in chunks} == {"stdout"}
    assert b"".join(chunk.data for chunk in chunks) == b"".join(parts)


def test_the_log_of_a_run_begins_between_the_previous_exit_and_the_recorded_start() -> None:
    def detail(status: str, started: str, finished: str) -> container_config.Detail:
        state = {"Status": status, "ExitCode": 0, "StartedAt": started, "FinishedAt": finished}
        read = container_config.inspected(inspection(State=state))
        assert read is not None
        return read[1]

    runs = detail("running", "2026-01-01T00:00:10Z", "2026-01-01T00:00:08Z")
    ended = detail("exited", "2026-01-01T00:00:10Z", "2026-01-01T00:00:12Z").following(runs)
    for known in (runs, ended):
        assert runs.started_at_s - container_config.first_line_s(runs.started_at_s, known) == 1.0
    assert runs.started_at_s - container_config.first_line_s(runs.started_at_s, None) == pytest.approx(
        container_config.STARTING_S
    )
    again = detail("running", "2026-01-01T00:00:20Z", "2026-01-01T00:00:12Z").following(ended)
    assert again.started_at_s - container_config.first_line_s(again.started_at_s, again) == 4.0
