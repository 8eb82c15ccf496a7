"""Ingress traffic uses one of the application's own networks, so each service with an ingress port must have one."""

from __future__ import annotations

import json

import pytest

from gary.compose import ComposeErrors, load
from gary.spec import Network, Spec
from tests.gary.compose.test_errors import HERE

NETWORKS = {"proxy": {"external": True}, "back": {"internal": True}, "ingress-web": {}}


def read(**networks_of: list[str]) -> Spec:
    services = {
        name: {"image": "x", "networks": networks, "ports": [{"target": 80, "published": port, "mode": "ingress"}]}
        for port, (name, networks) in enumerate(networks_of.items(), 8080)
    }
    return load(HERE, {}, text=json.dumps({"services": services, "networks": NETWORKS}))


def test_a_service_with_only_shared_networks_gets_its_own_internal_network() -> None:
    spec = read(api=["proxy"], web=["proxy"], both=["proxy", "ingress-web"], plain=[])
    assert {service.name: service.networks for service in spec.services} == {
        "api": ("ingress-api", "proxy"),
        "web": ("ingress-web-2", "proxy"),
        "both": ("ingress-web", "proxy"),
        "plain": (),
    }
    assert {Network("ingress-api", internal=True), Network("ingress-web-2", internal=True)} < set(spec.networks)


def test_services_with_the_longest_names_get_a_network_each() -> None:
    spec = read(**{f"{'a' * 62}{end}": ["proxy"] for end in "bc"})
    assert len({service.networks for service in spec.services}) == 2


def test_an_ingress_port_of_a_service_with_only_internal_networks_is_an_error() -> None:
    with pytest.raises(ComposeErrors) as raised:
        read(db=["back"], web=["proxy"], api=["back", "proxy"])
    (error,) = raised.value.errors
    assert "all networks of db are internal" in error.reason
