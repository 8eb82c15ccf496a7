"""A ``healthcheck`` without ``test`` overrides only the given settings of the image's health check."""

from __future__ import annotations

from gary.compose import load
from gary.runtime.base import Labels, StartRequest
from gary.runtime.docker.container_config import configuration
from gary.spec import Spec, decode, encode, fingerprint


def spec_with(check: str) -> Spec:
    text = f"services: {{web: {{image: web, healthcheck: {check}}}}}"
    return decode(encode(load(None, {}, text=text.encode(), name="shop")))


def test_the_engine_gets_an_explicit_value_even_if_it_is_the_default() -> None:
    (service,) = spec_with("{interval: 30s, retries: 5, start_period: 0s}").services
    request = StartRequest("web", "shop", Labels("d", "web/1", "g", "f", "n"), service, "1")
    assert configuration(request, (1, 41))["Healthcheck"] == {"Interval": 30 * 10**9, "Retries": 5}


def test_an_explicit_default_keeps_the_fingerprint() -> None:
    explicit, omitted = spec_with("{interval: 30s, retries: 5}"), spec_with("{retries: 5}")
    assert fingerprint(explicit.services[0]) == fingerprint(omitted.services[0])
