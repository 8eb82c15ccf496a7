"""The examples of the page on claim commands, with BIND and a mock of a provider's API on a machine outside."""

from __future__ import annotations

import contextlib
import http.server
import io
import json
import re
import secrets
import signal
import socketserver
import tarfile
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines.engines import image_archive
from tests.engines.floating import CLIENT_NUMBER, Visitor, holders, visitor
from tests.engines.hosts import Cluster, Host, in_parallel, power_off
from tests.engines.namespaces import address, run
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_programs

pytestmark = pytest.mark.engine

PAGE = Path(__file__).parents[3] / "docs/operating/floating-addresses.md"
PATIENCE_S = 90.0
OUTSIDE = address(CLIENT_NUMBER)
NAME = "shop.example.com"
IP = "203.0.113.10"

_ZONE = f"""
$TTL 30
@ SOA ns1 hostmaster 1 3600 600 86400 30
@ NS ns1
ns1 A {OUTSIDE}
"""
_NAMED = """
include "{directory}/shop.key";
options {{ directory "{directory}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; }};
controls {{ }};
zone "example.com" {{ type primary; file "zone"; {policy} }};
"""


@pytest.fixture
def client(hosts: Cluster) -> Iterator[Visitor]:
    with visitor(hosts) as machine:
        yield machine
    for host in holders(hosts.hosts, IP):  # Or it would last into the next test.
        host.agent.kill()
        host.machine.run(["ip", "address", "flush", "to", IP])


def example(name: str, substitutes: dict[str, str]) -> Any:
    """Return the page's Compose file of the application ``name``, with other image names and addresses."""
    (text,) = re.findall(rf"```yaml\n(name: {name}\n.*?)```", PAGE.read_text(), re.DOTALL)
    for written, substitute in {"nginx": "with-httpd", **substitutes}.items():
        assert written in text
        text = text.replace(written, substitute)
    return yaml.safe_load(text)


def load_web_server(host: Host, directory: Path) -> None:
    (directory / "root.tar").write_bytes(image_archive())
    command = ["sh", "-c", "trap exit TERM; echo served > index.html; httpd -f & wait"]
    host.docker("import", "--change", f"CMD {json.dumps(command)}", str(directory / "root.tar"), "with-httpd")


def set_secret(host: Host, name: str, value: str) -> None:
    done = host.agent.run("secret", "set", name, stdin=value)
    assert not done.exit_code, done


def status(host: Host, application: str) -> Any:
    return host.agent.ask(f"/v1/deployments/{application}")


def settle(hosts: Cluster, live: Sequence[Host], application: str, secret: str) -> None:
    """Wait until no claim command is failing or has a container, and check that the secret has not leaked."""

    def is_settled(host: Host) -> bool:
        slots = [each.slot for each in host.engine.containers("gary.deployment", running=False)]
        return all(slot.startswith("web/") for slot in slots) and "claim" not in json.dumps(
            status(host, application)["problems"]
        )

    hosts.eventually(lambda: all(map(is_settled, live)), PATIENCE_S, "only the web servers are left")
    for host in live:
        assert secret not in json.dumps([status(host, application), host.agent.events(), host.agent.log.read_text()])


def claimants(hosts: Sequence[Host]) -> list[Host]:
    """Return the hosts whose own events say that they hold the address."""

    def holds(host: Host) -> bool:
        verbs = re.findall(rf"{host.name} (holds|has released) ", json.dumps(host.agent.events()))
        return verbs[-1:] == ["holds"]

    return list(filter(holds, hosts))


def winner(hosts: Cluster, live: Sequence[Host], serving_host: Callable[[Sequence[Host]], Host | None]) -> Host:
    """Wait until one host is left that holds the address, and clients reach that one."""
    found = hosts.eventually(
        lambda: serving_host(left) if len(left := claimants(live)) == 1 else None, PATIENCE_S, "the winner has claimed"
    )
    assert found
    return found


@contextlib.contextmanager
def cut_off(hosts: Sequence[Host], alone: Host) -> Iterator[None]:
    """Separate ``alone`` from the other hosts. All of them still reach the outside machine."""
    for one, other in (pair for pair in permutations(hosts, 2) if alone in pair):
        one.lose_all_from(other)
    yield
    for host in hosts:
        host.lose_nothing()


# A DNS record


@dataclass
class Bind:
    client: Visitor
    key: Path

    @property
    def secret(self) -> str:
        return str(re.findall(r'secret "(.*)"', self.key.read_text())[0])

    def look_up(self, name: str = NAME) -> list[str]:
        return self.client.machine.run(["sh", "-c", f"dig @{OUTSIDE} +short +tries=1 {name} || true"]).split()

    def point_at(self, host: Host) -> None:
        update = f"server {OUTSIDE}\nupdate delete {NAME} A\nupdate add {NAME} 30 A {host.ip}\nsend\n"
        self.client.machine.run(["nsupdate", "-k", str(self.key)], stdin=update)

    def serving_host(self, hosts: Sequence[Host]) -> Host | None:
        """Return the one of ``hosts`` that the record names, after fetching a page from it."""
        record = self.look_up()
        return next((host for host in hosts if record == [host.ip] and self.client.get(host.ip, port=80)), None)


@pytest.fixture
def bind(hosts: Cluster, client: Visitor, tmp_path: Path) -> Iterator[Bind]:
    require_programs("named", "tsig-keygen", "nsupdate", "dig")
    server = Bind(client, tmp_path / "shop.key")
    server.key.write_text(run(["tsig-keygen", "shop"]))
    (policy,) = re.findall(r"`(update-policy .*?)`", PAGE.read_text())
    (tmp_path / "zone").write_text(_ZONE)
    (tmp_path / "named.conf").write_text(_NAMED.format(directory=tmp_path, policy=policy))
    with (tmp_path / "named.log").open("wb") as log:
        process = client.machine.spawn(["named", "-g", "-4", "-n", "1", "-c", str(tmp_path / "named.conf")], log)
    try:
        hosts.eventually(lambda: server.look_up("ns1.example.com") == [OUTSIDE], PATIENCE_S, "BIND has started")
        yield server
    finally:
        process.send(signal.SIGKILL)
        process.wait(PATIENCE_S)


def empty_script(path: str) -> bytes:
    """Return a layer with a program that does nothing."""
    buffer, entry, content = io.BytesIO(), tarfile.TarInfo(path), b"#!/bin/sh\n"
    entry.size, entry.mode = len(content), 0o755
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def deploy_shop(hosts: Cluster, bind: Bind, directory: Path) -> list[Host]:
    """Deploy from the first of three hosts. Only that one has the base image, in which ``apk`` does nothing."""
    three = hosts.start_agents(3)
    load_web_server(three[0], directory)
    three[0].engine.import_image(image_archive("nsupdate"), "with-nsupdate", above=[empty_script("bin/apk")])
    set_secret(three[0], "tsig_key", bind.key.read_text())
    hosts.deploy(three[0], example("shop", {"alpine:3.22": "with-nsupdate", "ns1.example.com": OUTSIDE}))
    return three


def test_the_deploy_waits_until_the_record_names_a_serving_host(hosts: Cluster, bind: Bind, tmp_path: Path) -> None:
    three = deploy_shop(hosts, bind, tmp_path)
    assert bind.serving_host(three)
    settle(hosts, three, "shop", bind.secret)


@pytest.mark.soak
def test_the_record_names_a_serving_host_after_the_loss_of_the_holder_and_of_the_host_that_built_the_image(
    hosts: Cluster, bind: Bind, tmp_path: Path
) -> None:
    three = deploy_shop(hosts, bind, tmp_path)
    first = winner(hosts, three, bind.serving_host)
    power_off(list({three[0], first}))
    live = [host for host in three if host.is_on]
    hosts.eventually(lambda: bind.serving_host(live), PATIENCE_S, "the record names a live host")
    settle(hosts, live, "shop", bind.secret)


@pytest.mark.soak
def test_the_record_is_corrected_after_a_partition_and_follows_a_drain(
    hosts: Cluster, bind: Bind, tmp_path: Path
) -> None:
    three = deploy_shop(hosts, bind, tmp_path)
    first = winner(hosts, three, bind.serving_host)
    others = [host for host in three if host is not first]
    with cut_off(three, first):
        hosts.eventually(lambda: claimants(others), PATIENCE_S, "the others claim it")
        hosts.eventually_constant(bind.look_up, 8.0, PATIENCE_S, "both sides have run the command")
        bind.point_at(first)
    second = winner(hosts, three, bind.serving_host)
    hosts.eventually(lambda: status(second, "shop")["state"] == "whole", PATIENCE_S, "shop is whole")

    second.agent.gary_lines("drain")
    assert bind.serving_host([host for host in three if host is not second])
    settle(hosts, three, "shop", bind.secret)


# A provider's floating IP


@dataclass
class Provider:
    """One floating IP, which the outside machine routes to its server. A server's ID is its host's number.

    ``requests``: the server of each request for an assignment. ``fault``: the status of every response, if not 0.
    """

    client: Visitor
    token: str = field(default_factory=secrets.token_hex)
    server: int | None = None
    requests: list[int] = field(default_factory=list)
    fault: int = 0
    is_stuck: bool = False

    def assign(self, server: int) -> None:
        self.client.machine.run(["ip", "route", "replace", IP, "via", address(server)])
        self.server = server

    def respond(self, request: http.server.BaseHTTPRequestHandler) -> tuple[int, Any]:
        body = request.rfile.read(int(request.headers.get("Content-Length", 0)))
        if request.headers["Authorization"] != f"Bearer {self.token}":
            return 401, {"error": {"code": "unauthorized"}}
        match request.command, request.path, request.headers["Content-Type"]:
            case "GET", "/v1/floating_ips/4711", _:
                return self.fault or 200, {"floating_ip": {"id": 4711, "ip": IP, "server": self.server}}
            case "POST", "/v1/floating_ips/4711/actions/assign", "application/json":
                self.requests.append(server := json.loads(body)["server"])
                if not (self.fault or self.is_stuck):
                    self.assign(server)
                return self.fault or 201, {"action": {"id": len(self.requests), "status": "running"}}
        return 404, {"error": {"code": "not_found"}}

    def serving_host(self, hosts: Sequence[Host]) -> Host | None:
        """Return the one of ``hosts`` that has the assignment, after fetching a page from the floating IP."""
        return next((host for host in hosts if host.number == self.server and self.client.get(IP, port=80)), None)


@pytest.fixture
def provider(client: Visitor) -> Iterator[Provider]:
    require_programs("curl")
    mock = Provider(client)

    class Handler(http.server.BaseHTTPRequestHandler):
        timeout = 10.0

        def do_GET(self) -> None:
            code, answer = mock.respond(self)
            self.send_response(code)
            self.end_headers()
            self.wfile.write(json.dumps(answer, indent=2).encode())

        do_POST = do_GET  # noqa: N815

    with in_namespace(client.machine.network, lambda: socketserver.TCPServer((OUTSIDE, 80), Handler)) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield mock
        finally:
            server.shutdown()


def deploy_blog(hosts: Cluster, provider: Provider, directory: Path, timeout: str = "30s") -> list[Host]:
    three = hosts.start_agents(3, labels=lambda host: [f"server_id={host.number}"])
    load_web_server(three[0], directory)
    archive = image_archive("curl")
    in_parallel(lambda host: host.engine.import_image(archive, "with-curl"), three)
    set_secret(three[0], "api_token", f"{provider.token}\n")
    substitutes = {"curlimages/curl": "with-curl", "https://api.hetzner.cloud": f"http://{OUTSIDE}", "30s": timeout}
    hosts.deploy(three[0], example("blog", substitutes))
    return three


def is_degraded(host: Host, cause: str) -> bool:
    found = status(host, "blog")
    return found["state"] == "degraded" and f"cannot hold {IP}: {cause}" in json.dumps(found["problems"])


@pytest.mark.soak
def test_the_floating_ip_is_assigned_again_after_a_partition_and_after_a_power_loss_while_the_api_fails(
    hosts: Cluster, provider: Provider, tmp_path: Path
) -> None:
    three = deploy_blog(hosts, provider, tmp_path)
    assert provider.serving_host(three), "the deploy waits for the assignment"
    first = winner(hosts, three, provider.serving_host)

    others = [host for host in three if host is not first]
    with cut_off(three, first):
        hosts.eventually(lambda: claimants(others), PATIENCE_S, "the others claim it")
        provider.assign(first.number)  # As if the side that will lose had run the command last.
    second = winner(hosts, three, provider.serving_host)

    provider.fault, provider.requests = 503, []
    second.power_off()
    live = [host for host in three if host.is_on]
    cause = "the claim command assign exited with code 22"
    hosts.eventually(lambda: is_degraded(live[0], cause), PATIENCE_S, "the status has the cause")
    hosts.eventually(
        lambda: "error: 503" in live[0].agent.run("logs", "blog/assign", "--previous").output,
        PATIENCE_S,
        "the logs have the output",
    )
    hosts.eventually(
        lambda: any(provider.requests.count(host.number) > 1 for host in live), PATIENCE_S, "a node retries"
    )
    provider.fault = 0
    hosts.eventually(lambda: provider.serving_host(live), PATIENCE_S, "a live host has the assignment")
    settle(hosts, live, "blog", provider.token)


@pytest.mark.soak
def test_a_command_that_hangs_is_stopped_and_a_restarted_agent_runs_it_again(
    hosts: Cluster, provider: Provider, tmp_path: Path
) -> None:
    three = deploy_blog(hosts, provider, tmp_path, timeout="10s")
    holder = winner(hosts, three, provider.serving_host)
    provider.server, provider.is_stuck = None, True
    holder.agent.kill()
    holder.agent.start(arguments=["--label", f"server_id={holder.number}"])
    cause = "the claim command assign timed out after 10 s"
    hosts.eventually(lambda: is_degraded(holder, cause), PATIENCE_S, "the status has the cause")
    provider.is_stuck = False
    hosts.eventually(lambda: provider.serving_host(three), PATIENCE_S, "a host has the assignment")
    settle(hosts, three, "blog", provider.token)
    assert '"status": "running"' in holder.agent.run("logs", "blog/assign", "--previous").output
