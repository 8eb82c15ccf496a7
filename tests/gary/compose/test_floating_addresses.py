"""``x-gary.address`` and ``claim``, from a Compose file to the stored spec."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.spec import Spec, SpecError, decode, encode, fingerprint
from gary.spec.changes import scaled
from gary.spec.floating_addresses import checked_address
from gary.spec.ties import sharing

Yaml = dict[str, Any]
IP = "192.168.1.50"
INGRESS = [{"target": 80, "published": 8000, "mode": "ingress"}]
COMMAND = {"image": "img"}


def web(other: Yaml | None = None, **gary: object) -> Yaml:
    return {"image": "img", "ports": ["80:80"], "x-gary": {"address": IP, **gary}, **(other or {})}


def parse(**services: Yaml) -> Spec:
    return load(None, {}, text=json.dumps({"name": "shop", "services": services}))


def test_addresses_are_stored_in_canonical_form_and_replace_no_container() -> None:
    spec = parse(web=web(address=["2001:DB8:0::50", IP]))
    assert spec.services[0].floating_addresses == (IP, "2001:db8::50")
    assert decode(encode(spec)) == spec
    assert fingerprint(spec.services[0]) == fingerprint(parse(web=web({"x-gary": {}})).services[0])


def test_a_claim_command_has_no_replicas_and_may_have_a_timeout() -> None:
    spec = parse(web=web(address="Shop.Example.com.", claim="DNS"), DNS={**COMMAND, "x-gary": {"timeout": "20s"}})
    dns, served = spec.services
    assert (served.floating_addresses, served.address_claim) == (("shop.example.com",), "dns")
    assert (dns.replicas, dns.timeout_s) == (0, 20)
    with pytest.raises(SpecError, match="runs only to claim the address"):
        scaled(spec, {"dns": 1})


def test_services_that_share_an_address_run_together_unless_they_use_ingress_ports() -> None:
    spec = parse(web=web(), mail=web({"ports": ["25:25"]}), api=web({"ports": INGRESS, "deploy": {"replicas": 3}}))
    assert sharing(spec) == dict.fromkeys(("web", "mail"), frozenset({"web", "mail"}))
    assert scaled(spec, {"web": 2, "mail": 2}) != scaled(spec, {"web": 0})
    with pytest.raises(SpecError, match="must equal the replicas of service mail"):
        scaled(spec, {"web": 2})


@pytest.mark.parametrize(
    ("services", "reason"),
    [
        ({"web": web(address=f"{IP}/24")}, "without a prefix length or a port"),
        ({"web": web(address="192.168.1.500")}, "invalid address"),
        *(({"web": web(address=ip)}, "expected a unicast") for ip in ("127.0.0.2", "0.0.0.0", "224.0.0.1", "fe80::1")),
        ({"web": web(address=[f"10.0.0.{number}" for number in range(1, 10)])}, "too many addresses"),
        ({"web": web(address="shop.example.com")}, "needs a command that claims it"),
        *(({"web": web({"ports": ports})}, "no fixed port") for ports in ([], ["80"], ["127.0.0.1:80:80"])),
        ({"web": web({"ports": [f"{IP}:80:80", "81:81"]})}, f"cannot publish a port on {IP}"),
        ({"web": web(schedule="@daily")}, "a job cannot have an address"),
        ({"web": web(claim="dns")}, "no such service: dns"),
        ({"web": web(claim="dns"), "dns": {**COMMAND, "profiles": ["tools"]}}, "no such service: dns"),
        ({"web": web(claim="web")}, "runs only to claim the address"),
        ({"web": web(claim="dns"), "dns": {**COMMAND, "network_mode": "service:web"}}, "on any host"),
        ({"web": web({"x-gary": {"claim": "dns"}}), "dns": COMMAND}, "no effect without an address"),
        ({"web": web(), "api": web()}, "also publishes port 80/tcp"),
        ({"web": web(claim="dns"), "api": web({"ports": ["81:81"]}), "dns": COMMAND}, "differs from claim"),
    ],
)
def test_an_address_that_cannot_work_is_refused(services: dict[str, Yaml], reason: str) -> None:
    with pytest.raises(ComposeErrors, match=reason):
        parse(**services)


@given(st.text(max_size=40) | st.ip_addresses().map(str) | st.from_regex(r"[A-Za-z0-9_.*:%/-]{1,20}", fullmatch=True))
def test_any_text_gives_an_error_or_an_address_that_is_safe_in_a_document_key(written: str) -> None:
    try:
        address = checked_address(written)
    except ValueError:
        return
    assert checked_address(address) == address
    assert address.isascii()
    assert not set(address) & set("/ \n%")
