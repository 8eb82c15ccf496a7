"""The cluster socket as its clients see it: a real server process, and the requests that proxies send."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import io
import json
import os
import re
import shutil
import signal
import socket
import struct
from pathlib import Path
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.networks.routing import Routing, decode_routing, encode_routing
from gary.network.cluster_socket.base import ListedContainer, ListedNetwork, ListedService, Listing
from gary.network.cluster_socket.docker_api import DockerApi, Refusal, events, parse_filters
from gary.network.cluster_socket.http_server import CONNECTIONS_MAX
from gary.network.cluster_socket.request_heads import HEADERS_MAX, LINE_BYTES_MAX, read_head
from gary.network.cluster_socket.supervisor import ClusterSocketServers
from gary.system import child_processes

OWN = "ab" * 32
NETWORKS = (ListedNetwork("proxy", "proxy", "10.130.0.0/20"), ListedNetwork("edge_back", "back", "10.131.0.0/20"))


def web(replica, application="shop", network="proxy"):
    return ListedContainer(
        application, "web", replica, "n", ((network, f"10.130.0.{replica}"),), ("80/tcp",), (("caddy", "shop"),)
    )


def listing(*containers):
    services = (ListedService("shop", "web", (("proxy", "10.130.14.1"),), ()), ListedService("edge", "web", (), ()))
    return Listing(NETWORKS, containers, services, (OWN,))


class Host:
    def __init__(self, root):
        self.root = root
        self.agent = ClusterSocketServers(root, "first-boot")
        self.connections = contextlib.ExitStack()
        self.run = self.connections.enter_context(asyncio.Runner()).run

    def restart_agent(self, boot_id="first-boot"):
        self.run(self.agent.close())
        self.agent = ClusterSocketServers(self.root, boot_id)

    def serve(self, listed):
        identity = self.run(self.agent.serve({"key": listed}))["key"]
        assert isinstance(identity, str), identity
        return identity

    def connect(self):
        sock = self.connections.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(30)
        with contextlib.chdir(self.root / "key"):
            sock.connect("docker.sock")
        return sock

    def send(self, path, method="GET", body=None):
        connection = self.connections.enter_context(contextlib.closing(http.client.HTTPConnection("docker")))
        connection.sock = self.connect()
        connection.request(method, path, body)
        return connection

    def get(self, path, **filters):
        response = self.send(f"/v1.51{path}?filters={quote(json.dumps(filters))}").getresponse()
        assert response.status == 200, response.read()
        return json.load(response)

    def names(self):
        return [container["Names"][0] for container in self.get("/containers/json")]

    def server_pid(self):
        with socket.socket(socket.AF_UNIX) as sock, contextlib.chdir(self.root / "key"):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            sock.connect("docker.sock")
            sock.sendall(b"HEAD /_ping HTTP/1.0\r\n\r\n")
            _, ((_, _, credentials),), _, _ = sock.recvmsg(4096, socket.CMSG_LEN(12))
        return struct.unpack("3i", credentials)[0]


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path / ("a-state-directory-whose-path-is-too-long-for-a-socket" * 2))
    with host.connections:
        yield host
        host.run(host.agent.serve({}))
    assert not list(host.root.iterdir())


def test_an_exited_container_is_listed_only_on_request_and_its_changes_are_events(host):
    before, after = listing(web("1")), listing(web("1"))._replace(exited=(web("2"),))
    host.serve(after)
    everything = json.load(host.send("/containers/json?all=1").getresponse())
    assert (host.names(), [each["State"] for each in everything]) == (["/shop-web-1"], ["running", "exited"])
    assert host.get(f"/containers/{everything[1]['Id']}/json")["State"] == {"Status": "exited", "Running": False}
    assert [each["Action"] for each in (*events(before, after), *events(after, before))] == ["die", "die"]


def test_a_request_waits_until_the_first_listing_has_arrived(host):
    host.serve(None)
    assert host.send("/_ping", "HEAD").getresponse().getheader("Api-Version") == "1.44"
    waiting = host.send("/containers/json")
    waiting.sock.settimeout(0.3)
    with pytest.raises(TimeoutError):
        waiting.sock.recv(1, socket.MSG_PEEK)
    waiting.sock.settimeout(30)
    host.serve(listing(web("1")))
    assert len(json.load(waiting.getresponse())) == 1


def test_a_change_between_listing_inspecting_and_subscribing_is_not_lost(host):
    host.serve(listing(web("1")))
    (listed,) = host.get("/containers/json")
    host.serve(listing(web("2")))
    assert host.get(f"/containers/{listed['Id']}/json")["State"]["Running"]
    events = host.send("/events?filters=" + quote('{"type":{"container":true}}')).getresponse()
    assert json.loads(events.readline())["Actor"]["Attributes"] == {"name": "shop-web-2"}
    host.serve(listing())
    assert json.loads(events.readline())["Action"] == "die"


def test_the_requests_of_caddy_docker_proxy_lead_to_one_address_for_each_container(host):
    host.serve(listing(web("1"), web("2", "edge", "edge_back")))
    own = host.get(f"/containers/{OWN}/json")["NetworkSettings"]["Networks"].values()
    ingress = {host.get(f"/networks/{network['NetworkID']}")["Id"] for network in own}
    assert (host.get("/info")["Swarm"]["LocalNodeState"], host.get("/configs")) == ("active", [])
    attached = (each for row in host.get("/containers/json") for each in row["NetworkSettings"]["Networks"].values())
    assert [each["IPAddress"] for each in attached if each["NetworkID"] in ingress] == ["10.130.0.1", "10.130.0.2"]
    tasks = [host.get("/tasks", service=[row["ID"]], **{"desired-state": ["running"]}) for row in host.get("/services")]
    attachments = (each for (task,) in tasks for each in task["NetworksAttachments"])
    assert [each["Addresses"] for each in attachments if each["Network"]["ID"] in ingress] == [
        ["10.130.14.1/20"],
        ["10.130.0.2/20"],
    ]


@pytest.mark.parametrize(
    ("label", "replicas", "expected"),
    [
        ("traefik.http.services.shop.loadbalancer.sticky.cookie", "12", ["10.130.0.1", "10.130.0.2"]),
        ("traefik.http.services.shop.loadBalancer.sticky.cookie.name", "2", ["10.130.0.2"]),
        ("traefik.http.services.shop.loadbalancer.sticky.cookie", "", ["10.130.14.1"]),
        ("traefik.http.services.sticky.loadbalancer.server.port", "12", ["10.130.14.1"]),
    ],
)
def test_the_tasks_of_a_sticky_service_are_its_replicas_if_it_has_any(label, replicas, expected):
    service = ListedService("shop", "web", (("proxy", "10.130.14.1"),), ((label, "true"),))
    tasks = DockerApi(Listing(NETWORKS, tuple(map(web, replicas)), (service,), ())).get(["tasks"], {})
    assert [task["NetworksAttachments"][0]["Addresses"] for task in tasks] == [[f"{ip}/20"] for ip in expected]


def test_filters_select_and_an_own_network_has_both_names(host):
    host.serve(listing(web("1"), web("2", "edge", "edge_back")))
    (found,) = host.get("/containers/json", label=["caddy", "com.docker.compose.project=edge"])
    assert list(found["NetworkSettings"]["Networks"]) == ["edge_back", "back"]
    assert host.send("/containers/json?filters=" + quote('{"volume":["a"]}')).getresponse().status == 400


def test_writes_and_other_reads_are_refused_and_counted(host):
    host.serve(listing(web("1")))
    requests = [(method, "/containers/shop-web-1") for method in ("POST", "PUT", "DELETE", "PATCH")]
    requests += [("GET", path) for path in ("/containers/shop-web-1/archive", "/secrets", "/images/json")]
    assert {host.send(path, method).getresponse().status for method, path in requests} == {403}
    garbage = host.connect()
    garbage.sendall(b"\xff\x00 \x01\r\n\r\n")
    assert b"invalid HTTP request" in garbage.makefile("rb", 0).read()
    host.serve(None)
    assert (host.agent.counters(), host.names()) == ({"requests_refused": 8}, ["/shop-web-1"])


def test_a_client_can_finish_sending_a_write_and_then_read_the_refusal(host):
    host.serve(listing())
    assert b"read-only" in host.send("/containers/create", "POST", bytes(900_000)).getresponse().read()


def test_a_connection_serves_requests_until_one_is_the_last_or_is_invalid(host):
    host.serve(listing())
    ping = b"GET /_ping HTTP/1.1\r\n"
    statuses = {
        b"GET /_ping HTTP/1.0\n": b"200",
        ping + b"Connection: Close\r\n": b"200",
        ping + b"Content-Length: 23\r\n": b"200",
        ping + b"Transfer-Encoding: chunked\r\n": b"200",
        b"PRI * HTTP/2.0\r\n": b"400",
        b"GET /" + b"a" * LINE_BYTES_MAX: b"414",
        ping + b"a: b\r\n" * (HEADERS_MAX + 1): b"431",
    }
    for request, status in statuses.items():
        client = host.connect()
        client.sendall(b"\r\n".join((ping + b"Content-Length: 0\r\n", request, ping, b"")))
        assert re.findall(rb"HTTP/1.1 (\d+)", client.makefile("rb", 0).read()) == [b"200", status]


@given(st.lists(st.sampled_from([b"GET / HTTP/1.1", b"\r\n", b"\n", b":", b" "]) | st.binary(max_size=4)))
def test_any_bytes_give_a_request_or_a_refusal(parts):
    with contextlib.suppress(Refusal, EOFError):
        assert read_head(io.BytesIO(b"".join(parts)).readline).target


def test_connections_over_the_limit_are_closed_and_counted(host):
    host.serve(listing())
    *_, last = (host.connect() for _ in range(CONNECTIONS_MAX + 1))
    assert last.recv(1) == b""
    host.serve(None)
    assert host.agent.counters() == {"connections_refused": 1}


def test_the_socket_stays_the_same_through_a_new_agent_a_new_version_and_a_killed_server(host, monkeypatch):
    identity, first = host.serve(listing(web("1"))), host.server_pid()
    assert Path(f"/proc/{first}/status").read_text().partition("Uid:")[2].split()[0] != "0"
    host.restart_agent()
    assert (host.serve(listing(web("1"))), host.server_pid()) == (identity, first)
    host.restart_agent()
    monkeypatch.setattr(child_processes, "_build", lambda: "a later version")
    assert (host.serve(None), host.names(), host.server_pid()) == (identity, ["/shop-web-1"], first)
    assert (host.serve(listing(web("2"))), host.names()) == (identity, ["/shop-web-2"])
    assert host.server_pid() != first
    os.kill(host.server_pid(), signal.SIGKILL)
    assert (host.serve(listing(web("2"))), host.names()) == (identity, ["/shop-web-2"])


@pytest.mark.long
def test_a_server_that_is_replaced_answers_the_request_that_it_has_accepted_and_then_exits(host, monkeypatch):
    host.serve(listing(web("1")))
    stream, slow = host.send("/events").getresponse(), host.connect()
    slow.sendall(b"GET /containers/json HTTP/1.0\r\n")
    first = host.server_pid()  # It accepts in order, so it has the slow client too.
    host.restart_agent()
    monkeypatch.setattr(child_processes, "_build", lambda: "a later version")
    host.serve(listing(web("2")))
    slow.sendall(b"\r\n")
    with slow.makefile("rb") as answer:
        assert b"/shop-web-1" in answer.read()
    assert (host.server_pid() != first, host.names()) == (True, ["/shop-web-2"])
    with pytest.raises(http.client.IncompleteRead):
        stream.read()


def test_a_new_agent_replaces_a_server_whose_library_was_updated(host, monkeypatch, tmp_path):
    library = shutil.copy(re.search(r"/\S+/libm\.so\S*", Path("/proc/self/maps").read_text())[0], tmp_path)
    with monkeypatch.context() as patch:
        patch.setenv("LD_PRELOAD", library)
        identity, first = host.serve(listing(web("1"))), host.server_pid()
    Path(library).unlink()
    host.restart_agent()
    assert (host.serve(listing(web("1"))), host.names()) == (identity, ["/shop-web-1"])
    assert host.server_pid() != first


@pytest.mark.long
def test_a_server_that_hangs_is_replaced_and_its_successor_gets_the_last_listing(host, monkeypatch):
    identity = host.serve(listing(web("1")))
    os.kill(host.server_pid(), signal.SIGSTOP)
    monkeypatch.setattr(child_processes, "_TIMEOUT_S", 3.0)
    assert (host.serve(None), host.names()) == (identity, ["/shop-web-1"])


@pytest.mark.long
@pytest.mark.parametrize("remove", [lambda key: (key / "docker.sock").unlink(), shutil.rmtree])
def test_a_removed_socket_is_created_again_with_a_new_identity(host, remove):
    identity = host.serve(listing(web("1")))
    remove(host.root / "key")
    assert host.serve(listing(web("1"))) != identity
    assert host.names() == ["/shop-web-1"]


@pytest.mark.long
def test_a_socket_keeps_its_identity_through_a_reboot_so_that_the_proxy_keeps_its_container(host):
    identity, server = host.serve(listing(web("1"))), host.server_pid()
    host.restart_agent("second-boot")
    os.kill(server, signal.SIGKILL)
    (host.root / "key/docker.sock").unlink()
    assert (host.serve(listing(web("1"))), host.names()) == (identity, ["/shop-web-1"])
    host.restart_agent("second-boot")
    assert host.serve(listing(web("1"))) == identity
    (host.root / "key/docker.sock").unlink()
    assert host.serve(listing(web("1"))) != identity


@given(st.lists(st.sampled_from(["containers", "json", "tasks", "networks", "services", "x"]), max_size=3), st.data())
def test_any_request_is_answered_or_refused(path, data):
    values = st.recursive(st.none() | st.text(max_size=3), st.lists, max_leaves=3)
    filters = st.dictionaries(st.sampled_from(["label", "service", "name", "x"]), values).map(json.dumps)
    try:
        json.dumps(DockerApi(listing(web("1"))).get(path, parse_filters(data.draw(filters | st.text()))))
    except Refusal as refusal:
        status = refusal.status
    else:
        status = 200
    assert status in (200, 400, 403, 404)


_PLAIN = st.recursive(
    st.none() | st.booleans() | st.text(max_size=4) | st.sampled_from(["80/tcp", "70000/tcp"]),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=2), inner, max_size=2),
    max_leaves=8,
)


@given(_PLAIN | st.tuples(st.lists(_PLAIN), *[st.dictionaries(st.text(max_size=2), _PLAIN)] * 2, st.booleans()))
def test_any_recorded_routing_is_ignored_or_survives_a_round_trip(fields):
    routing = decode_routing(fields) or Routing()
    assert decode_routing(encode_routing(routing)) == routing
    assert set(routing.ports) <= {"80/tcp"}
