"""A journey through private networks on three hosts: names, shared networks, ingress ports and sidecars."""

from __future__ import annotations

import pytest

from tests.engines.applications import SLEEP
from tests.engines.canaries import canary, found, tapped
from tests.engines.dockers import INSTALLED, also_on
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, reaches, service

pytestmark = [pytest.mark.engine, also_on(INSTALLED)]

NODES = 3


def test_multiple_networks_and_their_names_behave_as_in_compose(hosts: Cluster, nodes: list[Host]) -> None:
    first, second, _ = nodes
    services = {
        "web": service(first, *SLEEP)
        | {"networks": ["front"], "links": ["api:backend"], "extra_hosts": [f"outside:{address(second.number)}"]},
        "api": service(second, *answering("echo api")) | {"networks": {"front": {}, "back": {"aliases": ["caller"]}}},
        "db": service(first, *answering("echo db")) | {"networks": ["back"], "container_name": "the-db"},
        "pool": anywhere(*SLEEP, constraints=(f"node.hostname == {second.name}",), replicas=2)
        | {"networks": ["front"]},
        "world": service(second, *answering("echo world")) | {"network_mode": "host"},
    }
    services["pool"]["deploy"]["endpoint_mode"] = "dnsrr"
    hosts.deploy(first, {"name": "tiers", "services": services, "networks": {"front": {}, "back": {"internal": True}}})
    web, api, db = Inside(first, "web/1"), Inside(second, "api/1"), Inside(first, "db/1")

    reaches(hosts, web, "api", "api")
    reaches(hosts, web, "backend", "api")
    reaches(hosts, web, "outside", "world")
    reaches(hosts, api, "db", "db")
    reaches(hosts, api, "the-db", "db")
    reaches(hosts, db, "caller", "api")
    pool = {Inside(second, slot).address for slot in ("pool/1", "pool/2")}
    hosts.eventually(lambda: web.looked_up("pool") == pool, DEPLOY_TIMEOUT_S, "the name resolves to the replicas")

    assert not web.looked_up("db"), "db is in another network"
    assert not web.asked(db.address), "db is in another network"
    assert not web.looked_up("caller"), "an alias applies to one network"
    assert not db.looked_up("backend"), "a link applies to one service"
    assert not db.asked(address(second.number)), "an internal network has no external access"


def test_a_sidecar_answers_at_the_fixed_address_of_its_owner_and_at_the_entry(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second, entry = nodes
    vpn = service(second, *SLEEP) | {
        "networks": {"default": {"ipv4_address": "172.29.0.2"}},
        "ports": [{"target": PORT, "published": 8080, "mode": "ingress"}],
        "x-gary": {"entries": [f"node.hostname == {entry.name}"]},
    }
    services = {
        "client": service(first, *SLEEP) | {"dns_search": "shop.test"},
        "vpn": vpn,
        "app": anywhere(*answering("echo the app")) | {"network_mode": "service:vpn"},
    }
    networks = {"default": {"ipam": {"config": [{"subnet": "172.29.0.0/24"}]}}}
    hosts.deploy(first, {"name": "media", "services": services, "networks": networks, "x-gary": {"resilience": 1}})
    client = Inside(first, "client/1")

    def at_port_of(host) -> str:
        return client.run(
            "sh", "-c", f"timeout 2 nc {address(host.number)} 8080 </dev/null 2>/dev/null || true"
        ).strip()

    def is_answered() -> bool:
        return client.asked("vpn") == client.asked("172.29.0.2") == at_port_of(entry) == "the app"

    hosts.eventually(is_answered, DEPLOY_TIMEOUT_S, "the sidecar answers")
    assert at_port_of(second) == ""
    assert client.address.startswith("172.29.0.")
    assert "search gary.internal shop.test" in client.run("cat", "/etc/resolv.conf")

    before = {container.slot: container.id for container in second.running()}
    started_at = second.engine.started_at(before["app/1"])
    second.engine.ask("POST", f"/containers/{before['vpn/1']}/kill")
    hosts.eventually(
        lambda: second.engine.started_at(before["app/1"]) != started_at and is_answered(),
        DEPLOY_TIMEOUT_S,
        "the sidecar answers in its owner's new network namespace",
    )


def test_traffic_between_hosts_is_encrypted(hosts: Cluster, nodes: list[Host]) -> None:
    (first, second, _), words = nodes, {"answer": canary("answer")}
    services = {"web": service(first, *SLEEP), "db": service(second, *answering(f"echo {words['answer']}"))}
    hosts.deploy(first, {"name": "private", "services": services})
    web = Inside(first, "web/1")
    with tapped(first.machine.network) as between, tapped(web.network) as within:
        reaches(hosts, web, "db", words["answer"])
        hosts.eventually(lambda: found(words, within.received()), DEPLOY_TIMEOUT_S, "the tap finds plain text")
        hosts.eventually(lambda: address(second.number) in between.senders(), DEPLOY_TIMEOUT_S, "the host's tap works")
        assert found(words, between.received()) == []


@pytest.mark.soak
def test_composes_names_lead_to_another_applications_network_and_volume(hosts: Cluster, nodes: list[Host]) -> None:
    first, second, third = nodes
    writing = ("sh", "-c", "hostname >> /certs/starts; exec sleep 1000000")
    services = {
        "db": service(third, *answering("echo db")) | {"container_name": "The.Db"},
        "proxy": anywhere(*writing, constraints=(f"node.hostname != {third.name}",)) | {"volumes": ["My.Certs:/certs"]},
    }
    store = {"name": "My.Big_Store", "services": services, "volumes": {"My.Certs": {}}}
    report = {
        "name": "report",
        "services": {"app": anywhere(*SLEEP) | {"networks": ["theirs"], "volumes": ["certs:/certs:ro"]}},
        "networks": {"theirs": {"external": True, "name": "mybig_store_default"}},
        "volumes": {"certs": {"external": True, "name": "mybig_store_My.Certs"}},
    }

    def refusal() -> str:
        done = first.agent.run("deploy", str(hosts.write(report)))
        assert done.exit_code
        return " ".join(done.talk.split())

    assert "external network not found" in refusal()
    second.docker("network", "create", "mybig_store_default")
    second.docker("run", "--detach", "--name", "legacy", "--network", "mybig_store_default", IMAGE, *SLEEP)
    assert "has containers outside Gary (legacy)" in refusal()
    second.docker("rm", "--force", "legacy")
    hosts.deploy(first, store)
    assert "networks: {default: {name: mybig_store_default}}" in refusal()
    hosts.deploy(first, store | {"networks": {"default": {"name": "mybig_store_default"}}})
    hosts.deploy(first, report)

    home, target = (first, second) if "proxy/1" in hosts.running()[first.name] else (second, first)
    for name in ("db", "mybig_store-db-1", "The.Db", "db.mybig_store_default"):
        reaches(hosts, Inside(home, "app/1"), name, "db")
    starts = Inside(home, "app/1").run("cat", "/certs/starts").split()
    assert not first.agent.run("drain", home.name, "--move-data").exit_code
    hosts.eventually(lambda: hosts.each_once(["app/1", "proxy/1"], [target]), DEPLOY_TIMEOUT_S, "the reader follows")
    assert len(Inside(target, "app/1").run("cat", "/certs/starts").split()) == len(starts) + 1
    first.agent.gary("undrain", home.name)

    in_parallel(lambda name: first.agent.gary("remove", name), ("report", "mybig_store"))
    hosts.eventually(
        lambda: not first.agent.run("network", "rm", "mybig_store_default").exit_code, DEPLOY_TIMEOUT_S, "it is removed"
    )
    second.docker("network", "rm", "mybig_store_default")


def test_a_proxy_reaches_the_applications_that_share_its_network_and_no_other(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second, third = nodes

    def listed() -> list[str]:
        return [network["name"] for network in first.agent.gary("network", "ls")["deployments"]]

    first.agent.gary("network", "create", "edge")
    sharing = {"proxy": first, "shop": second, "blog": third}
    for name, host in sharing.items():
        services = {name: service(host, *answering(f"echo {name}")) | {"networks": ["edge"]}}
        hosts.deploy(first, {"name": name, "services": services, "networks": {"edge": {"external": True}}})
    hosts.deploy(first, {"name": "bank", "services": {"bank": service(second, *answering("echo bank"))}})
    proxy, bank = Inside(first, "proxy/1"), Inside(second, "bank/1")

    reaches(hosts, proxy, "shop", "shop")
    reaches(hosts, proxy, "blog", "blog")
    reaches(hosts, bank, "bank", "bank")
    assert not proxy.looked_up("bank")
    assert not bank.looked_up("shop")
    strangers = (proxy, bank), (bank, proxy), (bank, Inside(second, "shop/1"))
    assert not any(in_parallel(lambda pair: pair[0].asked(pair[1].address), strangers))

    assert first.agent.run("network", "rm", "edge").exit_code, "the network is in use"
    assert listed() == ["edge"]
    in_parallel(lambda name: first.agent.gary("remove", name), sharing)
    hosts.eventually(
        lambda: not first.agent.run("network", "rm", "edge").exit_code, DEPLOY_TIMEOUT_S, "edge is removed"
    )
    hosts.eventually(lambda: not listed(), DEPLOY_TIMEOUT_S, "the network is no longer listed")
    first.agent.gary("remove", "bank")
    hosts.eventually(lambda: "gary-" not in third.machine.run(["ip", "link"]), DEPLOY_TIMEOUT_S, "the bridges are gone")
