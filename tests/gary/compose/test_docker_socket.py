"""``x-gary.docker_socket`` and ``routing_labels``, from a Compose file to the stored spec."""

from __future__ import annotations

import json

import pytest

from gary.compose import ComposeErrors, load
from gary.core.host.host_policy import host_use
from gary.spec import decode, encode, fingerprint
from gary.spec.routing_labels import SIZE_MAX, label_remarks, routing_labels

SOCKET = "/var/run/docker.sock:/var/run/docker.sock:ro"
CLUSTER = {"x-gary": {"docker_socket": "cluster"}}


def parse(service):
    text = json.dumps({"name": "edge", "services": {"app": {"image": "img", **service}}})
    return load(None, {}, text=text)


@pytest.mark.parametrize(
    ("volumes", "path"),
    [
        ([SOCKET], "/var/run/docker.sock"),
        (["/run/user/1000/docker.sock:/tmp/docker.sock"], "/tmp/docker.sock"),
        (["/srv/engine:/var/run/docker.sock"], "/var/run/docker.sock"),
        ([], "/var/run/docker.sock"),
    ],
)
def test_the_cluster_socket_replaces_the_engines_so_the_service_uses_nothing_of_its_host(volumes, path):
    spec = parse({"volumes": volumes, **CLUSTER})
    (service,) = spec.services
    assert (service.docker_socket, host_use(service).paths) == (path, ())
    assert decode(encode(spec)) == spec


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ({"network_mode": "host", **CLUSTER}, "this service is in none"),
        ({"volumes": [SOCKET, "/var/run/:/host"], **CLUSTER}, "through another mount"),
        ({"volumes": [SOCKET, "/run/docker.sock:/other.sock"], **CLUSTER}, "through another mount"),
        ({"x-gary": {"docker_socket": True}}, "expected one of cluster, engine"),
        ({"x-gary": {"routing_labels": [""]}}, "would disclose all labels"),
    ],
)
def test_a_setting_that_cannot_work_is_rejected(service, message):
    with pytest.raises(ComposeErrors, match=message):
        parse(service)


def test_a_prefix_discloses_more_labels_and_replaces_no_container():
    labels = {"labels": {"Traefik.enable": "true", "home.name": "a", "token": "b"}}
    (plain,), (more,) = (parse(labels | extra).services for extra in ({}, {"x-gary": {"routing_labels": ["home."]}}))
    assert [[*dict(routing_labels(each, each.labels))] for each in (plain, more)] == [
        ["Traefik.enable"],
        ["Traefik.enable", "home.name"],
    ]
    assert fingerprint(plain) == fingerprint(more)


def test_labels_over_the_limit_are_left_out_with_a_warning():
    spec = parse({"labels": {"traefik.a": "x" * SIZE_MAX, "traefik.enable": "true"}})
    assert routing_labels(spec.services[0], spec.services[0].labels) == ()
    assert "no proxy sees them" in label_remarks(spec, {})[1][0]
