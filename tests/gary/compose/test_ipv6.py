"""IPv6 for a network, and the fixed addresses that tie it to one host."""

from ipaddress import IPv6Address, IPv6Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.model.ipv6_addresses import ipv6_address, ipv6_subnet
from gary.spec import Network, fingerprint, from_json, to_json
from gary.spec.ties import sharing

SUBNET = "enable_ipv6: true, ipam: {config: [{subnet: 'fd00:1::/64'}]}"
FIXED = "networks: {default: {ipv6_address: 'fd00:1::2'}}"


def parse(network, web="", db=""):
    services = f"web: {{image: x, {web}}}, db: {{image: x, {db}}}"
    return load(None, {}, text=f"name: shop\nservices: {{{services}}}\nnetworks: {{default: {{{network}}}}}")


@pytest.mark.parametrize("network", [SUBNET, "driver_opts: {com.docker.network.enable_ipv6: 'true'}"])
def test_ipv6_alone_ties_nothing(network):
    spec = parse(network)
    assert (spec.networks, sharing(spec)) == ((Network("default", ipv6=True),), {})


def test_a_file_that_turns_ipv6_off_overrules_the_engine_and_replaces_no_container():
    spec = parse("enable_ipv6: false")
    assert from_json(to_json(spec)).networks == (Network("default", ipv6=False),)
    assert fingerprint(spec.service("web")) == fingerprint(parse("").service("web"))


def test_a_fixed_address_ties_its_network():
    spec = parse(SUBNET, FIXED)
    assert (spec.networks[0].ipv6_subnet, sharing(spec)["db"]) == ("fd00:1::/64", {"web", "db"})
    assert from_json(to_json(spec)) == spec


def test_services_in_a_shared_network_get_ipv6_through_one_of_their_own():
    spec = parse("name: proxy, enable_ipv6: true")
    assert spec.networks == (Network("default", external_name="proxy"), Network("ipv6-default", ipv6=True))
    assert spec.service("web").networks == ("default", "ipv6-default")


@pytest.mark.parametrize(
    ("network", "web", "db", "message"),
    [
        ("enable_ipv6: true", FIXED, "", "requires enable_ipv6 and an IPv6 subnet"),
        (SUBNET, FIXED, FIXED, "already used"),
        (SUBNET, FIXED.replace(":1:", ":2:"), "", "outside the range"),
        (SUBNET, f"{FIXED}, scale: 2", "", "several replicas"),
        (f"{SUBNET}, name: proxy", FIXED, "", "applications share"),
        (SUBNET, FIXED, "volumes: [/srv/db:/db], x-gary: {replicate: true, partition: failover}", "cannot fail over"),
        (f"{SUBNET}, driver_opts: {{com.docker.network.bridge.gateway_mode_ipv6: routed}}", "", "", "always use nat"),
    ],
)
def test_what_cannot_work_is_refused(network, web, db, message):
    with pytest.raises(ComposeErrors, match=message):
        parse(network, web, db)


@given(st.lists(st.ip_addresses(network="10.130.16.0/20"), unique=True), st.integers(32, 112))
def test_containers_get_distinct_addresses_in_the_subnet_and_above_those_that_files_choose(addresses, length):
    for chosen in ("", f"fd00:1::/{length}"):
        subnet = IPv6Network(chosen or ipv6_subnet("10.130.16.0/20"))
        found = {IPv6Address(ipv6_address(str(each), chosen)) for each in addresses}
        assert len(found) == len(addresses)
        assert all(each in subnet and (not chosen or each > subnet[0x7FFF]) for each in found)
