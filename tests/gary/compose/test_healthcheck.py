"""A ``healthcheck`` overrides only the given settings of the image's health check."""

from __future__ import annotations

from dataclasses import replace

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


def test_a_test_leaves_the_other_settings_to_the_image_unless_an_older_version_has_stored_the_spec() -> None:
    (service,) = spec_with("{test: [CMD, x], timeout: 30s}").services
    for each, keys in ((service, []), (replace(service, healthcheck_defaults=()), ["Interval", "Retries"])):
        request = StartRequest("web", "shop", Labels("d", "web/1", "g", "f", "n"), each, "1")
        assert sorted(configuration(request, (1, 41))["Healthcheck"]) == [*keys, "Test", "Timeout"]
        assert fingerprint(each) == fingerprint(service)


def test_an_explicit_default_keeps_the_fingerprint() -> None:
    explicit, omitted = spec_with("{interval: 30s, retries: 5}"), spec_with("{retries: 5}")
    assert fingerprint(explicit.services[0]) == fingerprint(omitted.services[0])
