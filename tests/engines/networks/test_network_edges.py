"""Private networks with other resolvers, local users, outsiders, and hosts that have two agents or no tunnel."""

from __future__ import annotations

import re
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from tests.engines.agents import Agent
from tests.engines.applications import SLEEP
from tests.engines.canaries import canary, files, found, memory, tapped, words_of
from tests.engines.dockers import INSTALLED, Docker, also_on
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, in_parallel
from tests.engines.namespaces import address, run
from tests.engines.networked import (
    DEPLOY_TIMEOUT_S,
    PATIENCE_S,
    PORT,
    ROUTER,
    TUNNEL_PORT,
    Inside,
    answering,
    anywhere,
    bare_tunnel,
    key_pair,
    reaches,
    response_to,
    service,
)
from tests.engines.outside import dns_server
from tests.engines.releases import REPOSITORY
from tests.engines.requirement import require_compilers

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PROGRAMS = Path(__file__).with_name("programs")
BUILD_TIMEOUT_S = 300.0


def built(directory: Path) -> list[str]:
    """Build the same test program with the glibc, musl and Go resolvers, and return the three paths."""
    require_compilers()
    glibc, musl, go = (str(directory / name) for name in ("glibc", "musl", "go"))
    commands = (
        ["gcc", "-o", glibc, str(PROGRAMS / "datagram.c")],
        ["musl-gcc", "-static", "-o", musl, str(PROGRAMS / "datagram.c")],
        ["env", f"GOCACHE={directory / 'cache'}", "go", "build", "-o", go, str(PROGRAMS / "datagram.go")],
    )
    in_parallel(partial(run, timeout_s=BUILD_TIMEOUT_S), commands)
    return [glibc, musl, go]


@also_on(INSTALLED)
def test_datagrams_reach_another_host_by_name_with_the_resolvers_of_glibc_musl_and_go(
    hosts: Cluster, docker: Docker, tmp_path: Path
) -> None:
    image, archive = "resolvers:gary", image_archive(*built(tmp_path))
    first, second = hosts.start_agents(2, docker=docker)
    in_parallel(lambda host: host.engine.import_image(archive, image), (first, second))
    services = {"web": service(first, *SLEEP, image=image), "db": service(second, "musl", image=image)}
    services["db"]["networks"] = ["default", "back"]
    services["internal"] = services["web"] | {"networks": ["back"]}
    hosts.deploy(first, {"name": "shop", "services": services, "networks": {"back": {"internal": True}}})

    def prints(slot: str, program: str, name: str, answer: str) -> bool:
        return Inside(first, slot).run("sh", "-c", f"timeout 3 {program} {name} || true").strip() == answer

    answers = {"db": "echo", "tasks.db": "echo", "db.1": "echo", "nobody": "unknown"}
    # As under Docker, an unknown short name goes to the host's DNS server. Without one, musl retries for 5 s.
    with dns_server(first.machine.network, "127.0.0.1", address(first.number)):
        for slot, program, (name, answer) in product(("web/1", "internal/1"), ("glibc", "musl", "go"), answers.items()):
            why = f"{program} {name} prints {answer} in {slot}"
            hosts.eventually(partial(prints, slot, program, name, answer), DEPLOY_TIMEOUT_S, why)


def test_the_documented_rule_keeps_local_users_from_unpublished_ports(hosts: Cluster) -> None:
    page = (REPOSITORY / "docs/operating/networks.md").read_text()
    (rule,) = re.findall(r"^table ip local_users \{$.*?^\}$", page, re.MULTILINE | re.DOTALL)
    first, second = hosts.start_agents(2)
    ports = [{"target": PORT, "published": 8080}, {"target": PORT, "published": 8081, "mode": "ingress"}]
    services = {
        "web": service(first, *answering("echo web")) | {"ports": ports},
        "db": service(second, *answering("echo db")),
    }
    hosts.deploy(first, {"name": "shop", "services": services})
    web, db, nobody = Inside(first, "web/1"), Inside(second, "db/1"), 65534
    hosts.eventually(lambda: response_to(first, db.address, PORT, nobody) == "db", PATIENCE_S, "any user reaches db")

    first.machine.run(["nft", "-f", "-"], stdin=f"{rule}\n")
    try:
        assert [response_to(first, each.address, PORT, nobody) for each in (web, db)] == ["", ""]
        assert response_to(first, db.address, PORT) == "db"
        reaches(hosts, web, "db", "db")
        for port in (8080, 8081):
            published = partial(response_to, first, address(first.number), port, nobody)
            assert hosts.eventually(published, PATIENCE_S, f"port {port} stays open") == "web"
    finally:
        first.machine.run(["nft", "delete table ip local_users"])


def test_two_agents_on_one_host_and_one_engine_are_in_one_network(
    hosts: Cluster, request: pytest.FixtureRequest
) -> None:
    first, second = hosts.start_agents(2)
    twin = Agent(first.machine, first.engine, first.agent.directory.with_name("twin"), first.number, "twin")
    request.addfinalizer(twin.wipe)
    request.addfinalizer(twin.kill)
    own = f"{address(first.number)}:7710"
    twin.start(arguments=["--bind", own, "--advertise", own, "--network-port", str(TUNNEL_PORT + 1)])
    twin.gary("join", "--token", first.agent.invite())
    nodes = {first.name: first, "twin": first, second.name: second}
    services = {
        f"at-{node}": anywhere(*answering(f"echo {node}"), constraints=(f"node.hostname == {node}",)) for node in nodes
    }
    hosts.deploy(first, {"name": "shop", "services": services})
    for asker, host in nodes.items():
        for node in nodes:
            reaches(hosts, Inside(host, f"at-{asker}/1"), f"at-{node}", node)


def test_an_update_keeps_the_name_and_hosts_without_private_networks_still_run_services(hosts: Cluster) -> None:
    first, second, third = everyone = hosts.start_agents(3)
    third.agent.kill()
    third.agent.start(arguments=["--network-port", "0"])
    hosts.eventually(lambda: hosts.sees(third, everyone), DEPLOY_TIMEOUT_S, "the agent is back")
    for version in ("one", "two"):
        database = service(second, *answering("echo $$VERSION")) | {"environment": {"VERSION": version}}
        services = {"web": service(first, *SLEEP), "db": database}
        hosts.deploy(third, {"name": "shop", "services": services})
        hosts.deploy(third, {"name": "alone", "services": {"plain": service(third, *SLEEP)}})
        hosts.eventually_each_once(["db/1", "plain/1", "web/1"], DEPLOY_TIMEOUT_S, "all replicas run")
        reaches(hosts, Inside(first, "web/1"), "db", version)
    assert Inside(third, "plain/1").range != Inside(first, "web/1").range


def test_a_non_member_cannot_enter_the_network_with_its_own_route_or_key(
    hosts: Cluster, request: pytest.FixtureRequest
) -> None:
    (first, second), outsider = hosts.start_agents(2), hosts.hosts[2]
    request.addfinalizer(outsider.power_off)  # which removes its routes and its tunnel
    services = {"web": service(first, *SLEEP), "db": service(second, *answering("echo db"))}
    hosts.deploy(first, {"name": "shop", "services": services})
    web, db = Inside(first, "web/1"), Inside(second, "db/1")

    reaches(hosts, web, "db", "db")

    def in_router(*command: str) -> str:
        return second.machine.run(["ip", "netns", "exec", ROUTER, *command]).strip()

    def has_session() -> bool:
        return outsider.machine.run(["wg", "show", "bare0", "latest-handshakes"]).split()[1] != "0"

    with tapped(db.network) as wire:
        for member in (first, second):
            request.addfinalizer(partial(member.machine.run, ["iptables", "--policy", "FORWARD", "DROP"]))
            member.machine.run(["iptables", "--policy", "FORWARD", "ACCEPT"])  # as if forwarding was already on
            outsider.machine.run(["ip", "route", "add", db.address, "via", address(member.number)])
            assert not response_to(outsider, db.address, PORT), f"routed through {member}"
            outsider.machine.run(["ip", "route", "delete", db.address])

        (key, public), theirs = key_pair(outsider), in_router("wg", "show", f"{ROUTER}0", "public-key")
        endpoint = f"{address(second.number)}:{TUNNEL_PORT}"
        bare_tunnel(outsider, f"{web.address}/{web.range.prefixlen}", key, TUNNEL_PORT, theirs, endpoint)
        assert not response_to(outsider, db.address, PORT)
        assert not has_session()
        assert address(outsider.number) not in wire.senders()

    second.agent.kill()  # a running agent would undo this change
    in_router("wg", "set", f"{ROUTER}0", "peer", public, "allowed-ips", web.address)
    hosts.eventually(lambda: response_to(outsider, db.address, PORT), DEPLOY_TIMEOUT_S, "the key grants access")


def test_applications_are_isolated_and_a_non_member_learns_no_name_or_address(
    hosts: Cluster,
) -> None:
    first, second, third, outsider = hosts.start_agents(4)  # three nodes store each document
    names = {"service": canary("service")}
    inside: dict[tuple[str, str], Inside] = {}
    with tapped(outsider.machine.network) as wire, ExitStack() as taps:
        for name in ("shop", "blog"):
            web = service(first, *answering(f"echo the web of {name}"))
            db = service(second, *answering(f"echo the db of {name}"))
            services = {"web": web, "db": db, names["service"]: service(third, *SLEEP)}
            id = hosts.deploy(first, {"name": name, "services": services})["id"]
            inside |= {(name, "web"): Inside(first, "web/1", id), (name, "db"): Inside(second, "db/1", id)}

        def sees_its_own(container: Inside, name: str) -> bool:
            return all(container.asked(each) == f"the {each} of {name}" for each in ("web", "db"))

        for (name, _), container in inside.items():
            hosts.eventually(partial(sees_its_own, container, name), DEPLOY_TIMEOUT_S, f"{name} finds itself")

        wires = {place: taps.enter_context(tapped(container.network)) for place, container in inside.items()}
        addresses = {place: container.address for place, container in inside.items()}

        def try_all(asker: tuple[str, str]) -> None:
            for place in sorted(inside.keys() - {asker}):
                if asker[0] == place[0]:
                    reaches(hosts, inside[asker], addresses[place], f"the {place[1]} of {place[0]}")
                else:
                    assert not inside[asker].asked(addresses[place]), (asker, place)

        def is_isolated(place: tuple[str, str]) -> bool:
            senders = {asker for asker in inside if asker != place and addresses[asker] in wires[place].senders()}
            return {name for name, _ in senders} == {place[0]}

        in_parallel(try_all, inside)
        hosts.eventually(lambda: all(map(is_isolated, inside)), DEPLOY_TIMEOUT_S, "no packet has leaked")

        words = names | {"".join(place): address for place, address in addresses.items()}
        assert found(words, memory(second.agent.pid)) == sorted(words)
        assert found(words, memory(outsider.agent.pid)) == []
        assert found(words, files(outsider.agent.directory)) == []
        assert found(words, words_of(outsider.agent)) == []
        assert found(words, wire.received()) == []
        router = outsider.machine.run(
            ["ip", "netns", "exec", ROUTER, "sh", "-ec", "ip route | sed /^default/d; wg show all peers"]
        )
        assert router == "", "the non-member's router has no network and no peer"
