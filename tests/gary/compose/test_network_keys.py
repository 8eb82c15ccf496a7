"""Network keys that mean what they do under Docker Compose, or are refused."""

from __future__ import annotations

import pytest

from gary.compose import ComposeErrors, load
from gary.spec import Condition, Dependency


def parse(web: str = "", network: str = "ipam: {config: [{subnet: 172.20.0.0/24}]}", db: str = ""):
    fixed = "networks: {default: {ipv4_address: 172.20.0.%d}}" if "subnet" in network else "user: '%d'"
    text = f"""
        name: shop
        services:
          web: {{image: x, {fixed % 2}, {web}}}
          db: {{image: x, {fixed % 3}, volumes: ['data:/data'], {db}}}
        volumes: {{data: }}
        networks: {{default: {{{network}}}}}
    """
    return load(None, {}, text=text).service("web")


def test_a_link_and_borrowed_volumes_are_dependencies_unless_the_file_says_how_to_wait():
    assert parse("links: ['db:postgres']") == parse(
        "links: ['db:postgres'], depends_on: {db: {condition: service_started, restart: true}}"
    )
    assert parse("volumes_from: ['db:ro']") == parse("volumes_from: ['db:ro'], depends_on: [db]")
    chosen = parse("links: [db], depends_on: {db: {condition: service_healthy}}")
    assert (chosen.depends_on, chosen.replaced_with) == ((Dependency("db", Condition.HEALTHY),), ())


def test_links_in_both_directions_are_a_cycle():
    with pytest.raises(ComposeErrors, match="dependency cycle"):
        parse("links: [db]", db="links: [web]")


@pytest.mark.parametrize(
    ("web", "message"),
    [
        ("environment: ['SMTP=172.20.0.1:25']", "gateway"),
        ("extra_hosts: ['host:172.20.0.1']", "gateway"),
        ("environment: ['TRUSTED_PROXIES=10.0.0.1,172.20.0.3/32']", "db can be reached at 172.20.0.3, but"),
        ("command: --forwarded-allow-ips 172.20.0.3", "does not connect from"),
        ("command: --bind=172.20.0.2", "cannot listen"),
    ],
)
def test_a_setting_that_needs_an_address_which_only_one_host_would_have_is_refused(web, message):
    with pytest.raises(ComposeErrors, match=message):
        parse(web)


@pytest.mark.parametrize(
    "web",
    [
        "environment: ['DNS=172.20.0.3#53', 'ADVERTISE=172.20.0.2', 'OTHER=172.20.0.10']",
        "environment: ['TRUSTED_PROXIES=172.20.0.1/24'], dns: 172.20.0.3",
        "environment: ['ALLOWED_HOSTS=172.20.0.2,172.20.0.3', 'TRUSTED_PROXIES=172.20.0.2']",
        "environment: ['CORS_ALLOW=http://172.20.0.3', 'TRUSTED_DOMAINS=172.20.0.3', 'BIND_SERVER=172.20.0.2']",
        "environment: ['ADVERTISED_LISTENERS=172.20.0.2:9092'], labels: ['note=the gateway is 172.20.0.1']",
        "environment: ['TRUSTED_PROXIES=172.20.0.1,172.20.0.3,172.20.0.0/24']",
        "command: --bind 0.0.0.0 --peer 172.20.0.2",
    ],
)
def test_a_fixed_address_may_be_used_to_reach_its_service(web):
    assert parse(web).addresses == (("default", "172.20.0.2"),)


def test_the_gateway_is_the_one_that_the_file_names():
    network = "ipam: {config: [{subnet: 172.20.0.0/24, gateway: 172.20.0.254}]}"
    parse("dns: 172.20.0.1", network)
    with pytest.raises(ComposeErrors, match="gateway"):
        parse("dns: 172.20.0.254", network)


@pytest.mark.parametrize("mode", ["service:db", "container:store"])
def test_a_service_can_join_the_processes_and_the_ipc_namespace_of_another(mode):
    web = parse(f"pid: '{mode}', ipc: '{mode}'", db="ipc: shareable, container_name: store")
    assert (web.shared_namespaces, web.network_mode) == ({"pid": "db", "ipc": "db"}, "bridge")


def test_a_private_ipc_namespace_cannot_be_joined():
    with pytest.raises(ComposeErrors, match="Set 'ipc: shareable' on db"):
        parse("ipc: 'service:db'")
