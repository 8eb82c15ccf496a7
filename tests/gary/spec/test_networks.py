"""Tests of which services can run only on hosts that have private networks."""

from __future__ import annotations

from typing import Any

import pytest

from gary.spec import Alias, EndpointMode, Port, Service, needs_network


@pytest.mark.parametrize(
    "fields",
    [
        {"networks": ("back",)},
        {"aliases": (Alias("api", "default"),)},
        {"links": (("database", "db"),)},
        {"endpoint_mode": EndpointMode.DNSRR},
        {"ingress": (Port(80, host=8080),)},
    ],
)
def test_multi_host_network_settings_require_a_private_network(fields: dict[str, Any]) -> None:
    assert needs_network(Service("web", **fields))


def test_a_service_without_such_settings_needs_no_private_network() -> None:
    own = Service("web", ports=(Port(80),), hostname="web-one", aliases=(Alias("web-one"),), dns=("9.9.9.9",))
    assert not needs_network(own)
