"""With the same settings of Docker, a project sees under Gary on two hosts what it sees under Compose on one.

Otherwise Gary refuses it, changes nothing, and names a fix that works. ``GARY_TEST_RELEASE=VERSION`` runs another Gary.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.engines.differential.sides import REFUSALS
from tests.engines.differential.surroundings import CASES, FACTS, HEALTHS, OUTSIDE, SETTINGS, Case, ipv6, web
from tests.engines.hosts import Cluster, Host, cluster, in_parallel
from tests.engines.namespaces import run
from tests.engines.outside import dns_server
from tests.engines.releases import PRESENT, released
from tests.engines.requirement import newest_compose, require_engines

pytestmark = pytest.mark.engine

TIMEOUT_S = 60
SETTLE_S = 10.0
ROTATION = "max-file:5 max-size:20m"
"""Gary's limit for logs that would have none. ``docs/differences.md`` lists it."""
IN_CI = ("company", "settings", "ipv6", "namespaces", "trusted-range", "vpn", "unhealthy")


def marked(names):
    return [pytest.param(name, marks=() if name in IN_CI else pytest.mark.soak) for name in names]


@pytest.fixture(scope="module", params=marked(SETTINGS))
def site(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Two hosts with Gary, one with Compose, and the outside, all with both IP versions."""
    require_engines()
    newest_compose()
    settings, version = SETTINGS[request.param], os.environ.get("GARY_TEST_RELEASE")

    def prepare(host: Host) -> None:
        host.machine.run(["ip", "address", "add", f"{ipv6(host.number)}/64", "dev", "eth0", "nodad"])
        Path(host.agent.docker_environment["DOCKER_CONFIG"], "config.json").write_text(json.dumps(settings.client))
        if host.number != OUTSIDE:
            host.engine.settings = settings.engine
            host.engine.restart()

    with cluster(OUTSIDE) as hosts, contextlib.ExitStack() as stack:
        in_parallel(prepare, hosts.hosts)
        outside = hosts.hosts[-1]
        stack.enter_context(dns_server(outside.machine.network, outside.ip, outside.ip))
        (outside.directory / "index.html").write_text("outside\n")
        log = stack.enter_context((outside.directory / "server.log").open("wb"))
        server = outside.machine.spawn(["busybox", "httpd", "-f", "-h", str(outside.directory)], log)
        stack.callback(server.wait, TIMEOUT_S)
        stack.callback(server.send, signal.SIGKILL)
        hosts.nodes = hosts.start_agents(2, release=released(version) if version else PRESENT)
        yield hosts


def written(directory: Path, file: dict[str, Any]) -> str:
    (directory / "compose.yaml").write_text(json.dumps(file))
    return str(directory / "compose.yaml")


def compose(host: Host, file: str, *arguments: str) -> None:
    command = [newest_compose(), "--file", file, *arguments]
    run(host.machine.entering(command, host.agent.docker_environment), timeout_s=TIMEOUT_S)


def deploy(site: Cluster, file: str, *flags: str) -> str:
    """Return Gary's refusal, or an empty string."""
    done = site.nodes[0].agent.run("deploy", file, "--timeout", str(TIMEOUT_S), *flags, timeout_s=2 * TIMEOUT_S)
    assert done.exit_code in (0, *REFUSALS), done.talk
    return done.talk if done.exit_code else ""


def containers(hosts: Sequence[Host], prefix: str, shown: str = "ID", *flags: str) -> list[tuple[Host, str]]:
    listing = ("ps", *flags, "--filter", f"name=^{prefix}", "--format", f"{{{{.{shown}}}}}")
    return [(host, line) for host in hosts for line in host.docker(*listing).splitlines()]


def fetched(site: Cluster, address: str, port: int, path: str) -> str:
    ask = f"printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' | timeout 2 busybox nc {address} {port} | tail -n 1"
    return site.hosts[-1].machine.run(["sh", "-c", ask]).strip()


def facts(site: Cluster, hosts: Sequence[Host], name: str, port: int) -> set[str]:
    ((host, client),), ((server, _),) = (containers(hosts, f"{name}.{service}") for service in ("client", "web"))
    peer = fetched(site, ipv6(server.number), port, "/cgi-bin/peer")
    logs = host.docker("inspect", "--format", "{{.HostConfig.LogConfig}}", client)
    return {
        *host.docker("exec", client, "sh", "-c", FACTS).splitlines(),
        f"logs: {logs.replace(ROTATION, '')}",
        f"an IPv6 client is served: {peer.startswith('from')}, and known: {ipv6(OUTSIDE) in peer}",
    }


@pytest.mark.parametrize("name", marked(case.name for case in CASES))
def test_a_project_sees_what_it_sees_under_compose(site: Cluster, tmp_path: Path, name: str) -> None:
    ((port, case),) = ((port, case) for port, case in enumerate(CASES, 8001) if case.name == name)
    single, file = site.hosts[2], written(tmp_path, case.file(port))
    compose(single, file, "up", "--detach")
    if refusal := deploy(site, file):
        assert case.refusal, refusal
        assert case.refusal in refusal
        assert containers(site.nodes, name, "ID", "--all") == []
        assert deploy(site, written(tmp_path, case.file(port, is_fixed=True))) == ""
    deadline = time.monotonic() + SETTLE_S
    while True:
        expected, found = in_parallel(lambda hosts: facts(site, hosts, name, port), [[single], site.nodes])
        if found == expected or time.monotonic() > deadline:
            break
    print(*sorted(expected), sep="\n")
    assert visible_facts(case, single) <= expected, "the case tests nothing"
    assert found == expected


def visible_facts(case: Case, host: Host) -> set[str]:
    seen = {
        "call web: hello": True,
        "call wiki: outside": "dns" in host.engine.settings,
        f"call {ipv6(OUTSIDE)}: outside": case.network.get("enable_ipv6"),
        "an IPv6 client is served: True, and known: True": case.network.get("enable_ipv6"),
        "servers: 1": "pid" in case.client,
    }
    return {fact for fact, applies in seen.items() if applies}


@pytest.mark.parametrize("name", marked(HEALTHS))
def test_a_take_over_serves_or_changes_nothing(site: Cluster, tmp_path: Path, name: str) -> None:
    health, host, port = HEALTHS[name], site.nodes[0], 9001 + list(HEALTHS).index(name)
    file = written(tmp_path, {"name": name, "services": {"web": web(ports=[f"{port}:80"], **health.keys)}})
    compose(host, file, "up", "--detach")
    if health.command:
        compose(host, file, health.command)
    site.eventually(lambda: health.state in containers([host], name, "Status", "--all")[0][1], TIMEOUT_S, health.state)
    before = containers(site.nodes, name, "ID", "--all"), fetched(site, host.ip, port, "/")

    refusal = deploy(site, file, "--take-over")

    if health.refusal:
        assert health.refusal in refusal
        assert (containers(site.nodes, name, "ID", "--all"), fetched(site, host.ip, port, "/")) == before
    else:
        assert refusal == ""
        site.eventually(lambda: fetched(site, host.ip, port, "/") == "hello", TIMEOUT_S, "the site serves")
