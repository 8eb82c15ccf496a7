"""Tests of the names, network options and common mistakes in real Compose files, and of the resulting messages."""

from __future__ import annotations

import pytest

from gary.compose import ComposeError, ComposeErrors, load
from gary.spec import Spec
from tests.gary.compose.test_errors import HERE, errors_of


def with_warnings(text: str) -> tuple[Spec, list[ComposeError]]:
    warnings: list[ComposeError] = []
    return load(HERE, {}, text=text, warn=warnings.append), warnings


def test_names_with_capitals_and_dots_are_normalized_and_still_resolve() -> None:
    spec, warnings = with_warnings("""
services:
  1A: {image: x, depends_on: [Shop.Api], links: ["Shop.Api:api"], networks: [My.Net]}
  Shop.Api: {image: x, networks: {My.Net: }}
  side: {image: x, network_mode: "service:1A"}
networks: {My.Net: {external: true}}
""")
    first, api, side = spec.services
    assert (first.name, first.aliases, first.links) == ("1a", (), (("api", "shop-api"),))
    assert first.depends_on[0].service == api.name == "shop-api"
    assert [alias.name for alias in api.aliases] == ["Shop.Api"]
    assert first.networks == api.networks == (spec.networks[0].external_name,) == ("my-net",)
    assert side.network_of == "1a"
    assert [warning.line for warning in warnings] == [3, 4, 6]


def test_two_names_that_normalize_to_the_same_name_are_an_error() -> None:
    (error,) = errors_of("services: {Web: {image: x}, web: {image: y}}")
    assert error.reason == "this name and web both normalize to web"


@pytest.mark.parametrize(
    "written",
    [
        "driver: weave",
        "driver_opts: {colour: red}",
        "ipam: {options: {a: b}}",
        "ipam: {config: [{subnet: 'fd00::/64'}]}",
        "ipam: {config: [{gateway: 10.0.0.1}]}",
        "ipam: {config: [{ip_range: 10.0.0.0/25}]}",
    ],
)
def test_a_network_option_without_effect_is_accepted_with_a_warning(written: str) -> None:
    service = "services: {web: {image: x}}\n"
    spec, (warning,) = with_warnings(f"{service}networks: {{default: {{{written}}}}}")
    assert spec == load(HERE, {}, text=service)
    assert warning.line == 2


@pytest.mark.parametrize(
    "option",
    [
        "bridge.host_binding_ipv4: 127.0.0.1",
        "bridge.gateway_mode_ipv4: isolated",
        "bridge.inhibit_ipv4: true",
        "host_ipv4: 10.8.0.2",
    ],
)
def test_an_unsupported_option_that_would_restrict_traffic_is_an_error(option: str) -> None:
    options = f"{{com.docker.network.{option}}}"
    (error,) = errors_of(f"services: {{web: {{image: x}}}}\nnetworks: {{default: {{driver_opts: {options}}}}}")
    assert error.key.endswith(option.partition(":")[0])


def test_two_merge_keys_are_an_error_only_if_their_order_matters() -> None:
    text = "services:\n web:\n  <<: {image: a}\n  <<: {image: b, user: b}"
    (error,) = errors_of(text)
    assert (error.line, error.reason) == (4, "two merge keys << both set 'image'")
    spec, warnings = with_warnings(f"{text}\n  image: c")
    assert (spec.services[0].image, spec.services[0].user, len(warnings)) == ("c", "b", 0)


@pytest.mark.parametrize(
    ("text", "line", "cause"),
    [
        ("services:\n  web:\n    image: x\n\tuser: y", 4, "indented with a tab"),
        ("services:\n\xa0\xa0web:\n\xa0\xa0\xa0\xa0image: x", 2, "no-break space"),
        ("services:\n  web:\n    image:\xa0x\n    user: y", 3, "no-break space"),
        ("services:\n  web:\n    image: x\n    ports:\n    -\xa080\n", 5, "no-break space"),
        ("services:\n  web:\n    \u200bimage: x", 3, "invisible character"),
        ("```yaml\nservices: {web: {image: x}}\n```", 1, "Markdown code fence"),
        ("services:\n  web:\n    image: x\n```\n", 4, "Markdown code fence"),
    ],
)
def test_a_copy_and_paste_mistake_is_one_error_that_names_the_cause(text: str, line: int, cause: str) -> None:
    (error,) = errors_of(text)
    assert error.line == line
    assert cause in error.reason


@pytest.mark.parametrize("wrong", ["colour: red", "init: maybe", "user: '${NONE:?}'"])
def test_a_mistake_in_an_anchor_used_by_twenty_services_is_one_error(wrong: str) -> None:
    services = "".join(f"\n  s{index}: {{<<: *all}}" for index in range(20))
    (error,) = errors_of(f"x-all: &all {{image: x, {wrong}}}\nservices:{services}")
    assert error.line == 1
    assert "(used in 2" in error.reason


def test_a_long_error_list_starts_with_unsupported_keys_and_ends_with_repetitions() -> None:
    services = "".join(f"\n  s{index}: {{image: x, colour: red}}" for index in range(12))
    shown = ComposeErrors(errors_of(f"services:{services}\n  z: {{image: x, init: maybe}}\nmodels: {{}}")).as_told
    assert [error.key for error in shown[:4]] == [
        "models",
        "services.s0.colour",
        "services.z.init",
        "services.s1.colour",
    ]


def test_a_long_list_shows_unsupported_keys_then_missing_variables_then_unreadable_files() -> None:
    services = "".join(f"\n  s{index}: {{image: x, colour: red}}" for index in range(12))
    last = "\n  x: {image: x, env_file: none.env}\n  y: {image: x, user: '${NONE:?}'}\n  z: {image: x, models: []}"
    shown = ComposeErrors(errors_of(f"services:{services}{last}")).as_told
    assert [error.key for error in shown[:4]] == [
        "services.z.models",
        "services.y.user",
        "services.x.env_file",
        "services.s0.colour",
    ]
