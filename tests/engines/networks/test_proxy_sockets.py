"""Real Traefik finds its sites with files that were written for one host."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.https import connect, load_nginx
from tests.engines.networked import service
from tests.engines.requirement import proxy_tools

pytestmark = [pytest.mark.engine, pytest.mark.soak]


def traefik(*flags: str) -> dict[str, Any]:
    command = ["/traefik", "--entrypoints.web.address=:8000", "--providers.docker.exposedbydefault=false", *flags]
    return {"image": "nginx", "command": command, "volumes": [f"{proxy_tools() / 'traefik'}:/traefik:ro"]}


def site(name: str) -> dict[str, Any]:
    labels = ["traefik.enable=true", f"traefik.http.routers.{name}.rule=PathPrefix(`/{name}`)"]
    return {"image": "nginx", "environment": {"SAYS": name}, "labels": labels}


def serves(hosts: Cluster, proxy: Host, *names: str) -> None:
    def page(name: str) -> bytes:
        with connect(hosts.hosts[3], proxy.ip, 8000, 5.0) as connection, connection.makefile("rb") as answer:
            connection.sendall(f"GET /{name} HTTP/1.0\r\nHost: test\r\n\r\n".encode())
            return answer.read()

    for name in names:
        hosts.eventually(lambda name=name: f"# {name} ".encode() in page(name), 30.0, f"the proxy serves {name}")


def test_traefik_sees_its_sites_through_a_socket_proxy_and_from_the_hosts_network(
    hosts: Cluster, tmp_path: Path
) -> None:
    first, second, third = nodes = hosts.start_agents(3)
    load_nginx(nodes, tmp_path)
    front = traefik("--providers.docker.endpoint=tcp://socket-proxy:2375") | {"ports": ["8000:8000"]}
    relay = {"image": IMAGE, "command": list(SLEEP), "stop_signal": "SIGKILL", "networks": ["socket"]}
    services = {
        "front": front | {"networks": ["default", "socket"], "deploy": service(first)["deploy"]},
        "socket-proxy": relay | {"volumes": [f"{first.engine.socket}:/var/run/docker.sock"]},
        "blog": site("blog") | {"deploy": service(second)["deploy"]},
        "vpn": service(third, *SLEEP),
        "wiki": site("wiki") | {"network_mode": "service:vpn"},
    }
    services["wiki"]["labels"].append("traefik.http.services.wiki.loadbalancer.server.port=80")
    hosts.deploy(first, {"name": "sites", "services": services, "networks": {"socket": {"internal": True}}})
    serves(hosts, first, "blog", "wiki")
    first.agent.gary("remove", "sites")

    front = traefik() | {"network_mode": "host", "deploy": service(second)["deploy"]}
    front["volumes"].append(f"{second.engine.socket}:/var/run/docker.sock")
    file = {"name": "local", "services": {"front": front, **{name: site(name) for name in ("blog", "shop", "wiki")}}}
    refusal = first.agent.run("deploy", "--file", str(hosts.write(file)))
    assert "only the sites on its own node" in refusal.talk
    front["x-gary"] = {"docker_socket": "engine"}
    hosts.deploy(first, file)
    serves(hosts, second, "blog", "shop", "wiki")
