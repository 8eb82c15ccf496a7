"""Tests the Linux network driver on real namespaces: open connections, host failures, host ports and repairs."""

from __future__ import annotations

import contextlib
import socket
from base64 import b64decode, b64encode
from collections.abc import Iterator
from dataclasses import dataclass, replace
from ipaddress import IPv4Network

import pytest
from dnslib import RCODE, DNSRecord

from gary.network.base import (
    SEARCH_DOMAIN,
    Ingress,
    NetworkSettings,
    Peer,
    PrivateNetwork,
    VirtualAddress,
    Wanted,
    bridge,
    router_of,
)
from gary.network.devices import port
from gary.network.testing import BLOG, SHOP, container, network, part
from gary.runtime.base import Attachment
from gary.runtime.docker.networks import add_fallback_dns
from tests.engines.engines import IMAGE, Engine, image_archive
from tests.engines.namespaces import address, run, workspace
from tests.gary.network.hosts import PATIENCE_S, Agent, Container, Host, hosts

pytestmark = pytest.mark.engine

VIRTUAL = "10.130.31.250"


@dataclass
class Pair:
    """Two hosts with one network, each with a container in it."""

    hosts: list[Host]
    containers: list[Container]

    def wanted(self, *, is_lost: bool = False, replicas: tuple[str, ...] = (), is_internal: bool = False) -> Wanted:
        """Return the desired network state of the first host."""
        virtual = (VirtualAddress(VIRTUAL, replicas),)
        ours = replace(network(SHOP, 1), names=(("db", (VIRTUAL,)),), virtual=virtual, is_internal=is_internal)
        return Wanted((ours,), (replace(self.hosts[1].peer(part(SHOP, 2)), is_lost=is_lost),))

    def published(self, *ports: Ingress) -> Wanted:
        """Return the desired network state of the first host, with these ingress ports."""
        wanted = self.wanted()
        return replace(wanted, networks=(replace(wanted.networks[0], ingress=ports),))

    def connect(self) -> tuple[socket.socket, socket.socket]:
        """Connect the first container to the second one, and return both sockets."""
        with self.containers[1].listen() as listening:
            client = self.containers[0].connect(self.containers[1].address)
            served, _ = listening.accept()
        served.settimeout(client.gettimeout())
        return client, served


@pytest.fixture
def pair() -> Iterator[Pair]:
    with hosts(2) as made:
        pair = Pair(made, [])
        second = Wanted((network(SHOP, 2),), (made[0].peer(part(SHOP, 1)),))
        for host, wanted in zip(made, (pair.wanted(), second), strict=True):
            assert host.agent.apply(wanted) == ""
            host.make_bridge(wanted.networks[0])
            pair.containers.append(host.run_container(wanted.networks[0], container(SHOP, host.number)))
        yield pair


@pytest.fixture
def engine(pair: Pair) -> Iterator[Engine]:
    """Run a real engine on the first host."""
    with workspace() as directory:
        engine = Engine(pair.hosts[0].machine, directory / "engine", directory.name)
        engine.start()
        engine.import_image(image_archive())
        yield engine
        engine.stop()


def echoes(client: socket.socket, served: socket.socket) -> bool:
    client.sendall(b"ping")
    served.sendall(served.recv(4))
    return client.recv(4) == b"ping"


def test_readers_and_writers_get_an_error_when_the_peers_host_is_lost(pair: Pair) -> None:
    connections = [pair.connect() for _ in range(2)]
    waiting, writing = (client for client, _ in connections)
    pair.hosts[1].machine.power_off()
    assert pair.hosts[0].agent.apply(pair.wanted(is_lost=True)) == ""
    with pytest.raises(ConnectionResetError):
        waiting.recv(1)
    with pytest.raises(ConnectionError):
        writing.sendall(b"x" * (1 << 24))
    for end in (end for ends in connections for end in ends):
        end.close()


@pytest.mark.soak
def test_a_client_of_a_virtual_address_is_reset_when_the_replicas_host_is_lost(pair: Pair) -> None:
    replicas = (pair.containers[1].address,)
    assert pair.hosts[0].agent.apply(pair.wanted(replicas=replicas)) == ""
    with pair.containers[1].listen() as listening, pair.containers[0].connect(VIRTUAL) as waiting:
        served, _ = listening.accept()
        pair.hosts[1].machine.power_off()
        pair.hosts[0].agent.apply(pair.wanted(is_lost=True))
        with pytest.raises(ConnectionResetError), served:
            waiting.recv(1)


@pytest.mark.soak
def test_a_server_is_reset_when_its_clients_host_is_lost(pair: Pair) -> None:
    with pair.containers[0].listen() as listening:
        client = pair.containers[1].connect(pair.containers[0].address)
        served, _ = listening.accept()
    pair.hosts[1].machine.power_off()
    pair.hosts[0].agent.apply(pair.wanted(is_lost=True))
    served.settimeout(PATIENCE_S)
    with pytest.raises(ConnectionResetError), served:
        served.recv(1)
    client.close()


def test_connections_survive_an_agent_restart(pair: Pair) -> None:
    client, served = pair.connect()
    with client, served:
        for host in pair.hosts:
            host.agent.kill()
        assert echoes(client, served)
        for host in pair.hosts:
            host.agent.start()
        assert pair.hosts[0].agent.apply(pair.wanted()) == ""
        assert echoes(client, served)


def test_a_dns_flood_does_not_block_other_containers(pair: Pair) -> None:
    patient = pair.hosts[0].run_container(network(SHOP, 1), container(SHOP, 1, 1))
    assert patient.addresses("db") == pair.containers[0].addresses("db") == (VIRTUAL,)
    question, service = DNSRecord.question("db").pack(), (router_of(network(SHOP, 1).subnets[0]), 53)
    with pair.containers[0].datagrams() as flooding, patient.datagrams() as requester:
        for _ in range(10):
            for _ in range(2000):
                flooding.sendto(question, service)
            requester.sendto(question, service)
        for _ in range(10):
            assert requester.recv(512)


def test_a_udp_client_that_keeps_sending_reaches_another_replica(pair: Pair) -> None:
    near = pair.hosts[0].run_container(network(SHOP, 1), container(SHOP, 1, 1))
    replicas = near, pair.containers[1]
    with (
        pair.containers[0].datagrams() as client,
        near.datagrams(53) as near_socket,
        replicas[1].datagrams(53) as far_socket,
    ):
        for turn, (replica, answering) in enumerate(
            zip((*replicas, near), (near_socket, far_socket, near_socket), strict=True)
        ):
            if turn == 2:  # a new agent, which does not know the previous replicas
                pair.hosts[0].agent.kill()
                pair.hosts[0].agent.start()
            assert pair.hosts[0].agent.apply(pair.wanted(replicas=(replica.address,))) == ""
            client.sendto(b"ping", (VIRTUAL, 53))
            asked, asker = answering.recvfrom(4)
            answering.sendto(asked, asker)
            assert client.recvfrom(4) == (b"ping", (VIRTUAL, 53))


@pytest.mark.soak
def test_a_tunnel_port_blocked_by_a_firewall_is_detected(pair: Pair) -> None:
    pair.hosts[1].machine.run(["iptables", "--append", "INPUT", "-p", "udp", "--dport", "51820", "--jump", "DROP"])
    assert list(pair.hosts[0].agent.carried(pair.wanted()).values()) == [0]


@pytest.mark.soak
def test_a_low_path_mtu_is_detected_and_the_reported_mtu_fixes_it(pair: Pair) -> None:
    for end in pair.connect():
        end.close()
    rules = "add table ip path; add chain ip path in { type filter hook input priority 0; }; add rule ip path in"
    pair.hosts[1].machine.run(["nft", f"{rules} iifname eth0 ip length > 1430 drop"])
    assert list(pair.hosts[0].agent.carried(pair.wanted()).values()) == [1360]
    agent = pair.hosts[0].agent
    agent.kill()
    agent.settings = replace(agent.settings, mtu=1360)
    agent.start()
    assert agent.apply(pair.wanted()) == ""
    client, served = pair.connect()
    with client, served, served.makefile("rb") as received:
        client.sendall(bytes(10_000))
        assert received.read(10_000) == bytes(10_000)


def test_dns_counters_survive_the_removal_of_the_last_network(pair: Pair) -> None:
    assert pair.containers[0].addresses("db") == (VIRTUAL,)
    assert pair.hosts[0].agent.apply(Wanted()) == ""
    assert pair.hosts[0].agent.questions["answered"] >= 1


def test_a_flushed_firewall_is_repaired(pair: Pair) -> None:
    wanted = pair.wanted(replicas=(pair.containers[1].address,))
    pair.hosts[0].agent.apply(wanted)
    client, served = pair.connect()
    with client, served, pair.containers[1].listen(81):
        pair.hosts[0].in_router("nft", "flush", "ruleset")
        with pytest.raises(OSError, match=r"timed out|refused|No route"):
            pair.containers[0].connect(VIRTUAL, 81, timeout_s=0.5)
        assert pair.hosts[0].agent.apply(wanted) == ""
        pair.containers[0].connect(VIRTUAL, 81).close()
        assert echoes(client, served)


def test_a_repair_rewrites_no_rules_if_no_other_program_has_changed_any(pair: Pair) -> None:
    host, listing = pair.hosts[0], ["nft", "--handle", "list", "ruleset"]  # A rewritten rule gets a new handle.
    assert host.agent.apply(pair.wanted()) == ""
    before = host.machine.run(listing), host.in_router(*listing)
    assert host.agent.apply(pair.wanted()) == ""
    assert (host.machine.run(listing), host.in_router(*listing)) == before


@pytest.mark.parametrize(
    "change", ["flush ruleset", "flush table ip gary-guard", "flush table netdev gary", "flush table bridge gary"]
)
def test_a_repair_restores_the_hosts_rules_that_another_program_has_removed(pair: Pair, change: str) -> None:
    host = pair.hosts[0]

    def rules() -> list[str]:
        tables = "ip gary-guard", "netdev gary", "bridge gary"
        return [host.machine.run(["nft", f"list table {table}"]) for table in tables]

    assert host.agent.apply(pair.wanted()) == ""
    before = rules()
    host.machine.run(["nft", change])
    assert host.agent.apply(pair.wanted()) == ""
    assert rules() == before


def test_an_isolated_container_does_not_reach_its_host_over_ipv6(pair: Pair) -> None:
    host, near, wanted = pair.hosts[0], pair.containers[0], pair.wanted()
    host.place.ip(f"address add fd00::1/64 dev {bridge(wanted.networks[0].id)} nodad")
    near.ip("address add fd00::2/64 dev eth0 nodad")
    with host.place.inside(lambda: socket.create_server(("::", 86), family=socket.AF_INET6)):
        near.connect("fd00::1", 86).close()
        assert host.agent.apply(replace(wanted, networks=(replace(wanted.networks[0], is_isolated=True),))) == ""
        with pytest.raises(TimeoutError):
            near.connect("fd00::1", 86, timeout_s=0.5)


@pytest.mark.parametrize("way", ["127.0.0.1", address(1)])
def test_a_host_reaches_its_own_ports(pair: Pair, way: str) -> None:
    here, far = pair.hosts[0], pair.containers[1]
    assert here.agent.apply(pair.published(Ingress(8080, "tcp", 80, (far.address,)))) == ""
    with far.listen() as listening, here.place.connect(way, 8080) as client:
        served, _ = listening.accept()
        with served:
            assert echoes(client, served)


def test_a_udp_client_of_a_host_port_fails_over_and_is_refused_without_replicas(pair: Pair) -> None:
    near, far = pair.containers
    with pair.hosts[1].place.datagrams() as client, near.datagrams(53) as near_socket, far.datagrams(53) as far_socket:
        client.connect((address(1), 8053))
        for replica, answering in ((near, near_socket), (far, far_socket), (near, near_socket)):
            assert pair.hosts[0].agent.apply(pair.published(Ingress(8053, "udp", 53, (replica.address,)))) == ""
            client.send(b"ping")
            asked, asker = answering.recvfrom(4)
            answering.sendto(asked, asker)
            assert client.recv(4) == b"ping"
        assert pair.hosts[0].agent.apply(pair.published(Ingress(8053, "udp", 53, ()))) == ""
        client.send(b"ping")
        with pytest.raises(ConnectionRefusedError):
            client.recv(4)


def test_a_host_port_in_use_is_reported_and_not_taken_over(pair: Pair) -> None:
    here, near = pair.hosts[0], pair.containers[0]
    ports = Ingress(8080, "tcp", 80, (near.address,)), Ingress(8081, "tcp", 80, (near.address,))
    with here.place.listen(8080) as theirs, near.listen() as ours:
        assert here.agent.apply(pair.published(*ports)) == "TCP port 8080 is already in use on this host"
        for number, listening in ((8080, theirs), (8081, ours)):
            pair.hosts[1].place.connect(address(1), number).close()
            listening.accept()[0].close()
    assert here.agent.apply(pair.published(*ports)) == ""
    with pytest.raises(OSError, match="Address already in use"):
        here.place.listen(8080)


def test_connections_to_a_host_port_outlive_the_agent_and_close_when_a_host_is_lost(pair: Pair) -> None:
    here, far = pair.hosts[0], pair.containers[1]
    port = Ingress(8080, "tcp", 80, (far.address,))
    assert here.agent.apply(pair.published(port)) == ""
    with far.listen() as listening, here.place.connect(address(1), 8080) as client:
        served, _ = listening.accept()
        here.agent.kill()
        assert echoes(client, served)
        here.agent.start()
        assert here.agent.apply(pair.published(port)) == ""
        assert echoes(client, served)
        pair.hosts[1].machine.power_off()
        gone = replace(pair.published(port), peers=pair.wanted(is_lost=True).peers)
        assert here.agent.apply(gone) == ""
        with pytest.raises(ConnectionError), served:
            client.sendall(b"x" * (1 << 24))


def test_a_new_agent_removes_the_ports_of_a_crashed_one(pair: Pair) -> None:
    here = pair.hosts[0]
    rules = here.machine.run(["nft", "list", "ruleset"])
    assert here.agent.apply(pair.published(Ingress(8080, "tcp", 80, ()))) == ""
    assert here.machine.run(["nft", "list", "ruleset"]) != rules
    here.agent.kill()
    here.agent.start()
    assert here.agent.apply(pair.wanted()) == ""
    assert "8080" not in here.machine.run(["nft", "list", "ruleset"])
    assert "198.1" not in here.machine.run(["iptables-save"])
    assert "garyh" not in here.machine.run(["ip", "-brief", "link"])


@pytest.mark.soak
def test_host_ports_work_whatever_the_engine_does_to_the_firewall(pair: Pair, engine: Engine) -> None:
    here, far = pair.hosts[0], pair.containers[1]
    wanted = pair.published(Ingress(8080, "tcp", 80, (far.address,)))
    assert here.agent.apply(wanted) == ""
    with far.listen() as listening:

        def answers(timeout_s: float = PATIENCE_S) -> bool:
            with contextlib.suppress(OSError), pair.hosts[1].place.connect(address(1), 8080, timeout_s):
                listening.accept()[0].close()
                return True
            return False

        assert answers()
        engine.stop()
        engine.start()
        assert answers()
        here.machine.run(["iptables", "--flush", "FORWARD"])
        assert here.agent.apply(wanted) == ""
        assert answers()


def test_a_recreated_bridge_is_connected_at_once(pair: Pair) -> None:
    ours = network(SHOP, 1)
    pair.hosts[0].ip(f"link delete {bridge(ours.id)}")
    pair.hosts[0].make_bridge(ours)
    again = pair.hosts[0].run_container(ours, container(SHOP, 1, 1))
    with pair.containers[1].listen():
        again.connect(pair.containers[1].address).close()


@pytest.mark.parametrize("loss", ["link delete gary0", "link delete n-00005409", "route flush dev n-00005409"])
def test_deleted_router_devices_and_routes_are_restored(pair: Pair, loss: str) -> None:
    pair.hosts[0].in_router("ip", *loss.split())
    assert pair.hosts[0].agent.apply(pair.wanted()) == ""
    client, served = pair.connect()
    with client, served:
        assert echoes(client, served)


def test_a_changed_veth_and_peer_are_repaired_each_time(pair: Pair) -> None:
    here, key = pair.hosts[0], b64encode(pair.wanted().peers[0].key).decode()
    for _ in range(2):
        assert here.agent.apply(pair.wanted()) == ""
        here.ip(f"link set {port(network(SHOP, 1).id, 51820)} nomaster")
        here.in_router("wg", "set", "gary0", "peer", key, "allowed-ips", part(BLOG, 2))
        assert here.agent.apply(pair.wanted()) == ""
        for end in pair.connect():
            end.close()


def test_a_deleted_router_namespace_is_restored(pair: Pair) -> None:
    pair.hosts[0].ip("netns delete gary")
    assert pair.hosts[0].agent.apply(pair.wanted()) == ""
    client, served = pair.connect()
    with client, served:
        assert echoes(client, served)
    assert pair.containers[0].addresses("db") == (VIRTUAL,)


def test_agents_on_one_host_do_not_disturb_each_other_and_leave_nothing(pair: Pair) -> None:
    first = pair.hosts[0]
    second = Agent(first.machine, NetworkSettings(bytes([9]) * 32, port=51821, namespace="gary-b"))
    second.start()
    blog = PrivateNetwork("0000b109", "10.130.32.0/20", ("10.130.32.16/28",), names=(("web", ("10.130.32.18",)),))
    assert second.apply(Wanted((blog,))) == ""
    first.make_bridge(blog)
    assert first.run_container(blog, "10.130.32.18").addresses("web") == ("10.130.32.18",)
    assert second.apply(Wanted()) == ""
    client, served = pair.connect()
    with client, served:
        assert echoes(client, served)
    assert first.agent.apply(Wanted()) == ""
    links = first.machine.run(["ip", "-brief", "link"])
    assert blog.id in links, "the bridge belongs to the engine"
    assert port(blog.id, 51821) not in links
    assert port(network(SHOP, 1).id, 51820) not in links
    assert "gary" not in first.machine.run(["ip", "netns"]) + first.machine.run(["nft", "list tables"])
    second.stop()


def test_agents_of_one_network_on_one_host_share_its_bridge(pair: Pair) -> None:
    """Every container reaches every replica, directly and by virtual address, whichever agent runs it."""
    first, second = pair.hosts
    other = Agent(first.machine, NetworkSettings(bytes([9]) * 32, port=51821, namespace="gary-b"))
    other.start()
    key = b64decode(run(["wg", "pubkey"], stdin=b64encode(other.settings.key).decode()))
    peers = first.peer(part(SHOP, 1)), second.peer(part(SHOP, 2)), Peer(key, f"{address(1)}:51821", (part(SHOP, 3),))
    near, far = pair.containers
    here = first.run_container(network(SHOP, 3), container(SHOP, 3))
    containers = near, far, here
    for turn in range(3):
        replica = containers[turn]
        virtual = (VirtualAddress(VIRTUAL, (replica.address,)),)
        for number, agent in enumerate((first.agent, second.agent, other)):
            ours = replace(network(SHOP, number + 1), virtual=virtual, names=(("db", (VIRTUAL,)),))
            assert agent.apply(Wanted((ours,), tuple(peer for peer in peers if peer is not peers[number]))) == ""
        for requester in containers:
            assert requester.addresses("db") == (VIRTUAL,)
            for target in (VIRTUAL, replica.address):
                with replica.listen() as listening, requester.connect(target) as client:
                    served, (source, _) = listening.accept()
                    with served:
                        assert echoes(client, served)
                    assert source == (target if requester is replica else requester.address)
    other.stop()


def test_a_host_with_all_programs_has_no_obstacles(pair: Pair) -> None:
    pair.hosts[0].agent.apply(Wanted())
    assert pair.hosts[0].agent.apply(None) == ""
    assert "gary0" not in pair.hosts[0].machine.run(["ip", "-brief", "link"])


def test_a_tunnel_port_in_use_is_reported(pair: Pair) -> None:
    other = Agent(pair.hosts[0].machine, NetworkSettings(bytes([9]) * 32, namespace="gary-b"))
    other.start()
    blog = PrivateNetwork("0000b109", "10.130.32.0/20", ("10.130.32.16/28",))
    assert "check whether UDP port 51820 is already in use" in other.apply(Wanted((blog,)))
    other.stop()


def test_a_container_cannot_reach_another_network_through_the_router(pair: Pair) -> None:
    ours, here, inside = network(BLOG, 1), pair.hosts[0], pair.containers[0]
    assert here.agent.apply(Wanted((*pair.wanted().networks, ours), pair.wanted().peers)) == ""
    here.make_bridge(ours)
    target = here.run_container(ours, container(BLOG, 1))
    inside.ip(f"route add {BLOG} via {router_of(network(SHOP, 1).subnets[0])}")
    with target.datagrams(53) as served, inside.datagrams() as honest:
        honest.sendto(b"honest", (target.address, 53))
        inside.ip(f"address add {container(BLOG, 1, 1)}/32 dev eth0")
        with inside.inside(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as forging:
            forging.bind((container(BLOG, 1, 1), 0))
            forging.sendto(b"forged", (target.address, 53))
        served.settimeout(0.5)
        with pytest.raises(TimeoutError):
            served.recv(6)


def test_external_names_go_to_the_hosts_resolvers_except_from_an_internal_network(pair: Pair) -> None:
    question = DNSRecord.question("example.com")
    with pair.hosts[0].resolver() as resolver, pair.containers[0].datagrams() as requester:
        requester.sendto(question.pack(), (router_of(network(SHOP, 1).subnets[0]), 53))
        asked, agent = resolver.recvfrom(1024)
        assert asked == question.pack()
        resolver.sendto(question.reply().pack(), agent)
        assert requester.recv(1024) == question.reply().pack()
        pair.hosts[0].agent.apply(pair.wanted(is_internal=True))
        assert pair.containers[0].ask("example.com").header.rcode == RCODE.NXDOMAIN
        assert pair.containers[0].addresses("db") == (VIRTUAL,)


@pytest.mark.soak
def test_real_containers_reach_other_hosts_by_name_and_are_reset_when_those_are_lost(
    pair: Pair, engine: Engine
) -> None:
    """Docker's firewall rules let the traffic pass, and its embedded DNS server forwards the queries."""
    names = (("db", (container(BLOG, 2),)),)
    ours, theirs = replace(network(BLOG, 1), names=names), network(BLOG, 2)
    assert pair.hosts[0].agent.apply(Wanted((ours,), (pair.hosts[1].peer(part(BLOG, 2)),))) == ""
    assert pair.hosts[1].agent.apply(Wanted((theirs,), (pair.hosts[0].peer(part(BLOG, 1)),))) == ""
    pair.hosts[1].make_bridge(theirs)
    with pair.hosts[1].run_container(theirs, container(BLOG, 2)).listen() as listening:
        create_network(engine, ours)
        talking = start_container(engine, ours, "exec nc db 80")
        served, (asker, _) = listening.accept()
        assert asker in [str(address) for address in IPv4Network(part(BLOG, 1))]
        pair.hosts[1].machine.power_off()
        lost = replace(pair.hosts[1].peer(part(BLOG, 2)), is_lost=True)
        assert pair.hosts[0].agent.apply(Wanted((ours,), (lost,))) == ""
        engine.ask("POST", f"/containers/{talking}/wait")  # the container only reads, so only a reset makes it exit
        served.close()


@pytest.mark.soak
def test_the_containers_of_a_real_engine_reach_their_neighbours_by_a_virtual_address(
    pair: Pair, engine: Engine
) -> None:
    replica, virtual = container(BLOG, 1, 5), "10.130.47.250"
    ours = replace(network(BLOG, 1), names=(("db", (virtual,)),), virtual=(VirtualAddress(virtual, (replica,)),))
    assert pair.hosts[0].agent.apply(Wanted((ours,))) == ""
    create_network(engine, ours)
    start_container(engine, ours, "echo hello | nc -l -p 80", replica)
    requester = start_container(engine, ours, 'until [ "$(nc db 80 </dev/null)" = hello ]; do sleep 0.1; done')
    assert engine.ask("POST", f"/containers/{requester}/wait")["StatusCode"] == 0


def start_container(engine: Engine, wanted: PrivateNetwork, line: str, address: str = "") -> str:
    """Start a container that runs the shell command ``line``, and return its id."""
    name = bridge(wanted.id)
    request = {
        "Image": IMAGE,
        "Cmd": ["sh", "-c", line],
        "OpenStdin": True,  # and nothing is written to it
        "HostConfig": {"NetworkMode": name, "Dns": [router_of(wanted.subnets[0])], "DnsSearch": [SEARCH_DOMAIN]},
        "NetworkingConfig": {"EndpointsConfig": {name: {"IPAMConfig": {"IPv4Address": address}}}},
    }
    major, minor = map(int, engine.ask("GET", "/version")["ApiVersion"].split("."))
    attachment = Attachment(
        wanted.id, wanted.addresses, wanted.subnets[0], address, SEARCH_DOMAIN, 1420, wanted.is_internal
    )
    add_fallback_dns(request, [attachment], (major, minor))
    id: str = engine.ask("POST", "/containers/create", request)["Id"]
    engine.ask("POST", f"/containers/{id}/start")
    return id


def create_network(engine: Engine, wanted: PrivateNetwork) -> None:
    gateway = str(IPv4Network(wanted.subnets[0])[0])
    addresses = {
        "Subnet": wanted.addresses,
        "IPRange": wanted.subnets[0],
        "Gateway": gateway,
        "AuxiliaryAddresses": {"router": router_of(wanted.subnets[0])},
    }
    options = {"com.docker.network.bridge.name": bridge(wanted.id), "com.docker.network.driver.mtu": "1420"}
    request = {
        "Name": bridge(wanted.id),
        "Driver": "bridge",
        "Internal": wanted.is_internal,
        "IPAM": {"Config": [addresses]},
        "Options": options,
    }
    engine.ask("POST", "/networks/create", request)
