"""Tests of how the changes between two specs are described for each service, and of scaling."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.spec import (
    Alias,
    Constraint,
    Device,
    EndpointMode,
    Mode,
    Mount,
    MountType,
    Network,
    Partition,
    Port,
    PullPolicy,
    Resources,
    Service,
    Spec,
    SpecError,
    Ulimit,
)
from gary.spec.changes import Action, Change, changes, scaled

WEB = Service("web", image="nginx:1", replicas=2, environment=(("TOKEN", "s3cret"), ("OLD", "x")))
APP = Spec("app", (WEB,))


def change(**fields: Any) -> Change:
    (only,) = changes(APP, Spec("app", (replace(WEB, **fields),)))
    return only


def test_a_first_deployment_adds_every_service() -> None:
    agent = Service("agent", image="node-exporter", mode=Mode.GLOBAL)
    assert changes(None, Spec("app", (agent, WEB))) == (
        Change("agent", Action.ADD, "node-exporter, one on every node"),
        Change("web", Action.ADD, "nginx:1, 2 replicas"),
    )


def test_the_same_spec_keeps_everything() -> None:
    assert changes(APP, APP) == (Change("web", Action.KEEP, ""),)


def test_a_service_that_is_gone_is_removed() -> None:
    worker = Service("worker", image="job", replicas=1)
    assert changes(Spec("app", (WEB, worker)), APP)[1] == Change("worker", Action.REMOVE, "job, 1 replica")


def test_resilience_concerns_the_whole_application() -> None:
    assert changes(APP, replace(APP, resilience=5))[0] == Change("", Action.UPDATE, "resilience 3 -> 5")


def test_network_changes_are_described_with_their_settings() -> None:
    networks = (Network("back", internal=True), Network("front", external_name="proxy"))
    detail = "networks +back (internal) +front (shared as proxy)"
    assert changes(APP, replace(APP, networks=networks))[0] == Change("", Action.UPDATE, detail)


@pytest.mark.parametrize(
    ("fields", "action", "detail"),
    [
        ({"image": "nginx:2", "replicas": 3}, Action.REPLACE, "image nginx:1 -> nginx:2; replicas 2 -> 3"),
        ({"replicas": 3}, Action.SCALE, "replicas 2 -> 3"),
        ({"partition": Partition.HOLD}, Action.UPDATE, "partition default -> hold"),
        ({"pull_policy": PullPolicy.NEVER}, Action.UPDATE, "pull policy none -> never"),
        ({"mode": Mode.GLOBAL}, Action.REPLACE, "mode replicated -> global"),
        ({"command": ("--password", "s3cret")}, Action.REPLACE, "command added"),
        ({"ports": (Port(80, host=8080), Port(53, "udp"))}, Action.REPLACE, "ports +53/udp +8080:80/tcp"),
        ({"mounts": (Mount(MountType.BIND, "/a", "/b", True),)}, Action.REPLACE, "volumes +/a:/b:ro"),
        (
            {"mounts": (Mount(MountType.VOLUME, "", "/b", external_name="ledger"),)},
            Action.REPLACE,
            "volumes +external ledger:/b",
        ),
        ({"constraints": (Constraint("node.id", False, "x"),)}, Action.UPDATE, "constraints +node.id!=x"),
        ({"resources": Resources(limit_cpus=0.5)}, Action.REPLACE, "limit cpus none -> 0.5"),
        ({"user": "root", "init": True}, Action.REPLACE, "user none -> root; init no -> yes"),
        ({"shm_size_bytes": 1 << 20}, Action.REPLACE, "size of /dev/shm (bytes) 0 -> 1048576"),
        ({"share_data": True}, Action.UPDATE, "replicas share data no -> yes"),
        ({"same_everywhere": ("data",)}, Action.UPDATE, "shared storage (same_everywhere) +data"),
        ({"networks": ("back", "front")}, Action.REPLACE, "networks +back +front"),
        ({"aliases": (Alias("api"), Alias("www", "front"))}, Action.UPDATE, "network aliases +api +www in front"),
        ({"links": (("database", "db"),)}, Action.UPDATE, "links +database=db"),
        ({"endpoint_mode": EndpointMode.DNSRR}, Action.UPDATE, "endpoint mode vip -> dnsrr"),
        ({"ingress": (Port(80, host=8080),)}, Action.UPDATE, "ingress ports +8080:80/tcp"),
        ({"hostname": "a", "domainname": "b"}, Action.REPLACE, "host name none -> a; domain name none -> b"),
        ({"extra_hosts": ("old:10.0.0.9",)}, Action.REPLACE, "extra hosts +old:10.0.0.9"),
        ({"dns": ("9.9.9.9",)}, Action.REPLACE, "DNS servers +9.9.9.9"),
        ({"log_driver": "local"}, Action.REPLACE, "log driver default -> local"),
        ({"log_options": (("tag", "s3cret"),)}, Action.REPLACE, "log options +tag"),
        ({"service_labels": (("team", "blue"),)}, Action.UPDATE, "service labels +team"),
        ({"ulimits": (Ulimit("nofile", 5, -1),)}, Action.REPLACE, "ulimits +nofile=5:-1"),
        ({"devices": (Device("/dev/a", "/dev/b"),)}, Action.REPLACE, "devices +/dev/a:/dev/b:rwm"),
        ({"sysctls": (("net.core.somaxconn", "5"),)}, Action.REPLACE, "sysctls +net.core.somaxconn"),
        (
            {"privileged": True, "pid_mode": "host"},
            Action.REPLACE,
            "privileged no -> yes; process namespace none -> host",
        ),
        (
            {"dns_search": ("a.org",), "dns_options": ("ndots:2",)},
            Action.REPLACE,
            "search domains +a.org; DNS options +ndots:2",
        ),
    ],
)
def test_each_difference_has_an_action_and_a_description(fields: dict[str, Any], action: Action, detail: str) -> None:
    assert change(**fields) == Change("web", action, detail)


def test_values_of_variables_are_never_shown() -> None:
    result = change(environment=(("NEW", "hidden"), ("TOKEN", "0ther")))
    assert result.detail == "environment +NEW -OLD ~TOKEN"


def test_scaling_changes_only_the_number() -> None:
    assert scaled(APP, {"web": 7}) == Spec("app", (replace(WEB, replicas=7),))
    assert scaled(APP, {}) == APP


@pytest.mark.parametrize(
    ("replicas", "message"),
    [({"db": 1}, "no such service"), ({"all": 1}, "global"), ({"web": -1}, "from 0"), ({"web": 10_001}, "from 0")],
)
def test_invalid_scaling_is_rejected(replicas: dict[str, int], message: str) -> None:
    spec = Spec("app", (Service("all", image="x", mode=Mode.GLOBAL), WEB))
    with pytest.raises(SpecError, match=message):
        scaled(spec, replicas)
