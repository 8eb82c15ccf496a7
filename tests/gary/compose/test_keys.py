"""Tests of the more complex Compose keys: updates, jobs, devices, volumes, and references between services."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.compose import ComposeErrors, load
from gary.spec import (
    DeviceRequest,
    FailureAction,
    Healthcheck,
    Mode,
    Mount,
    MountType,
    Order,
    Port,
    PullPolicy,
    RestartCondition,
    RestartPolicy,
    Spec,
    Update,
    has_home,
    on_host,
)
from gary.spec.changes import changes
from gary.spec.ties import sharing


def spec_of(keys: str, *, other: str = "", volume: str = "", directory: Path = Path("/srv/app")) -> Spec:
    text = f"services:\n a: {{image: x, {keys}}}\n b: {{image: x, {other}}}\nvolumes: {{data: {{{volume}}}}}"
    return load(directory / "compose.yaml", {"SET": "set"}, text=text, name="app")


@pytest.mark.parametrize(
    ("keys", "field", "value"),
    [
        ("deploy: {update_config: {order: start-first, delay: 2s}}", "update", Update(Order.START_FIRST, 2)),
        (
            "deploy: {update_config: {failure_action: rollback, monitor: 1m, max_failure_ratio: .5}}",
            "update",
            Update(Order.STOP_FIRST, 0, 60, FailureAction.ROLLBACK, 0.5),
        ),
        ("deploy: {rollback_config: {parallelism: 0}}", "rollback_parallelism", 0),
        ("deploy: {mode: global-job}", "mode", Mode.GLOBAL),
        ("deploy: {mode: replicated-job}", "restart", RestartPolicy(RestartCondition.ON_FAILURE)),
        (
            "restart: always, deploy: {restart_policy: {condition: none}}",
            "restart",
            RestartPolicy(RestartCondition.NONE),
        ),
        ("deploy: {placement: {preferences: [spread: node.labels.rack]}}", "spread", ("node.labels.rack",)),
        ("platform: Linux/x86_64", "platform", "linux/amd64"),
        ("platform: linux/arm64/v8", "platform", "linux/arm64"),
        ("platform: armhf", "platform", "linux/arm/v7"),
        ("pull_policy: every_12h", "pull_policy", PullPolicy.ALWAYS),
        ("pull_policy: if_not_present", "pull_policy", PullPolicy.MISSING),
        ("devices: [vendor.com/gpu=0]", "device_requests", (DeviceRequest("cdi", ids=("vendor.com/gpu=0",)),)),
        ("gpus: [{driver: nvidia, count: 2}]", "device_requests", (DeviceRequest("nvidia", 2, (), ("gpu",)),)),
        (
            "deploy: {resources: {reservations: {devices: [{capabilities: [gpu], device_ids: ['1']}]}}}",
            "device_requests",
            (DeviceRequest("", 0, ("1",), ("gpu",)),),
        ),
        ("memswap_limit: -1, mem_swappiness: 0", "settings", (("mem_swappiness", 0), ("memswap_limit", -1))),
        ("healthcheck: {retries: 0}", "healthcheck", Healthcheck(retries=0)),
        ("healthcheck: {disable: true, test: x}", "healthcheck", Healthcheck(("NONE",))),
        ("ports: ['81:80', {target: 80, published: 81, name: a, app_protocol: http}]", "ports", (Port(80, host=81),)),
        ("ports: ['9090-9095:80']", "ports", (Port(80, host_range="9090-9095"),)),
        ("network_mode: host, ports: ['81:80']", "ports", (Port(80, host=80),)),
        (
            "volumes: ['data:/x', '/a:/x:rslave,cached']",
            "mounts",
            (Mount(MountType.BIND, "/a", "/x", flags=("rslave",)),),
        ),
    ],
)
def test_a_key_becomes_its_field(keys: str, field: str, value: object) -> None:
    assert getattr(spec_of(keys).services[0], field) == value


def test_keys_without_effect_do_not_change_the_spec() -> None:
    assert spec_of("deploy: , attach: false, develop: {watch: []}, init: false") == spec_of("init: false")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("hostname: '{{.Colour}}'", "expected one of .Node.Hostname"),
        ("pull_policy: often", "always, never, missing"),
        ("oom_score_adj: 2000", "between -1000 and 1000"),
        ("blkio_config: {device_read_bps: [{path: /dev/sda}]}", "path and rate"),
        ("gpus: [{count: 1, device_ids: [a]}]", "count cannot be combined with device_ids"),
        ("deploy: {rollback_config: {failure_action: retry}}", "pause, continue"),
        ("mac_address: '02:00:00:00:00:01', scale: 2", "several replicas"),
        ("ports: ['81-83:80-81']", "equal length"),
        ("ports: [{target: 80, published: 81-82, mode: ingress}]", "Set published to a single port"),
        ("network_mode: host, ports: ['127.0.0.1:80:80']", "one address"),
        ("volumes: ['data:/x:fast']", "invalid mount mode 'fast'"),
        ("volumes_from: ['container:elsewhere']", "not a service of this file"),
        ("volumes_from: [a]", "has anonymous ones"),
        ("post_start: [{user: root}]", "has no command"),
        ("cpu_shares: 2, command: x, x-gary: {runtime: process}", "does not run in a container engine"),
    ],
)
def test_an_invalid_value_is_rejected_with_its_cause(keys: str, message: str) -> None:
    with pytest.raises(ComposeErrors, match=message):
        spec_of(keys)


@pytest.mark.parametrize(
    ("volume", "is_bound"),
    [
        ("driver_opts: {type: nfs}", False),
        ("driver_opts: {type: cifs}", False),
        ("driver: vendor/disk", True),
        ("driver_opts: {type: none, o: bind, device: ./data}", True),
        ("external: {name: old}", True),
    ],
)
def test_only_a_network_file_system_volume_has_no_home_node(volume: str, is_bound: bool) -> None:
    assert has_home(spec_of("volumes: ['data:/x']", volume=volume).services[0]) is is_bound


def test_a_plan_does_not_show_the_options_of_a_volume() -> None:
    old, new = (spec_of("volumes: ['data:/x']", volume=f"driver_opts: {{o: password={word}}}") for word in "ab")
    assert changes(old, new)[0].detail == "volumes with different options"


def test_a_container_name_in_network_mode_refers_to_its_service() -> None:
    assert spec_of("network_mode: 'container:vpn'", other="container_name: vpn").services[0].network_of == "b"


def test_a_service_with_volumes_from_runs_on_the_same_host_as_its_source() -> None:
    spec = spec_of("volumes_from: ['b:ro']", other="volumes: ['data:/x'], tmpfs: /run")
    assert spec.services[0].mounts == (Mount(MountType.VOLUME, "data", "/x", read_only=True),)
    assert sharing(spec)["a"] == {"a", "b"}


def test_a_hostname_template_is_expanded_per_container_and_adds_no_alias() -> None:
    service = spec_of("hostname: '{{.Node.Hostname}}-{{ .Service.Name }}-{{.Task.Slot}}'").services[0]
    assert (on_host(service, "app", "1", "0123abcd", "ant").hostname, service.aliases) == ("ant-app_a-1", ())


def test_raw_variables_and_labels_come_from_files(tmp_path: Path) -> None:
    (tmp_path / "raw").write_text('# no\nA="$b" # c\nSET\nUNSET\n')
    (tmp_path / "labels").write_text("org.example.team=blue\ntier=1\n")
    keys = "env_file: [{path: raw, format: raw}], label_file: labels, labels: [tier=2]"
    service = spec_of(keys, directory=tmp_path).services[0]
    assert dict(service.environment) == {"A": '"$b" # c', "SET": "set"}
    assert dict(service.labels) == {"org.example.team": "blue", "tier": "2"}


def test_a_umask_is_octal_and_zero_is_a_value():
    found = [spec_of(f"umask: {written}").services[0].settings for written in ("0027", "0o27", "0", "null")]
    assert found == [(("umask", 0o27),), (("umask", 0o27),), (("umask", 0),), ()]
    with pytest.raises(ComposeErrors, match="with a leading 0"):
        spec_of("umask: 27")


@pytest.mark.parametrize(("written", "value"), [("${SET}/x", "'set/x'"), ("${UNSET}", "''")])
def test_an_error_shows_what_the_variables_became(written, value):
    with pytest.raises(ComposeErrors) as raised:
        spec_of(f"healthcheck: '{written}'")
    assert f"(the value is {value})" in str(raised.value)
