"""The containers of a drill reach each other, and nothing else that those of the original reach."""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path

import pytest

from tests.engines import test_backups
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, in_parallel
from tests.engines.namespaces import address
from tests.engines.networked import PORT, Inside, answering, reaches
from tests.engines.outside import dns_server
from tests.engines.test_backups import IMAGE, deploy, service

pytestmark = pytest.mark.engine
project = test_backups.project

OUTSIDE_NAME = "mail.example"


def test_a_drill_reaches_neither_the_original_nor_any_host(hosts: Cluster, project: Path) -> None:
    (host,), other = hosts.start_agents(1), hosts.hosts[1]
    for each in (host, other):
        each.engine.import_image(image_archive(), IMAGE)
        each.docker("run", "--detach", "--network=host", "--stop-signal=KILL", IMAGE, *answering("echo host"))
    db = service(f"exec nc -ll -p {PORT} -e cat /data/name", ports=[f"8080:{PORT}"], stop_signal="SIGKILL")
    db |= {"volumes": ["data:/data"], "cap_add": ["NET_ADMIN"], "x-gary": {"backup": {"live": True}}}
    deploy(host, project, f"{project}/repository", {"db": db})
    host.agent.gary("backup", "shop")
    host.agent.gary("drill", "shop", "--backup", "--keep")
    original, drill = (Inside(host, "db/1", row["id"]) for row in host.agent.gary("ps")["deployments"])
    original.run("sh", "-c", "echo original > /data/name")
    drill.run("sh", "-c", "echo drill > /data/name")
    for name in ("db", "shop-db-1", "db.shop_default"):
        reaches(hosts, drill, name, "drill")

    def answers(inside: Inside) -> list[str]:
        gateway = IPv4Address(int(IPv4Address(inside.address)) & ~15)
        inside.run("ip", "route", "replace", "default", "via", str(gateway))  # A missing route must not be all.
        servers = (original.address, gateway, address(host.number), address(other.number))
        lines = [f"nc {gateway} 8080", *(f"nc {server} {PORT}" for server in servers)]
        lines.append(f"nslookup -type=a {OUTSIDE_NAME}. | grep -o {address(other.number)}")
        limit = f"timeout {1 if inside is drill else 20}"
        return in_parallel(
            lambda line: inside.run("sh", "-c", f"exec </dev/null; {limit} {line} || true").strip(), lines
        )

    with dns_server(host.machine.network, "127.0.0.1", address(other.number)):
        assert answers(original) == ["original", "original", "host", "host", "host", address(other.number)]
        assert answers(drill) == [""] * 6
    assert "inet6" not in drill.run("ip", "address", "show", "eth0")


@pytest.mark.soak
def test_a_kept_drill_writes_only_to_its_copies_of_host_paths(hosts: Cluster, project: Path) -> None:
    (host,) = hosts.start_agents(1)
    host.engine.import_image(image_archive(), IMAGE)
    for name in ("lib", "data/inner", "absolute"):
        (project / name).mkdir(parents=True)
    files = [project / name for name in ("data/inner/a", "absolute/b", "c")]
    for file in files:
        file.write_text("old\n")
    mounts = ["./data:/data", "./data/inner:/inner", f"{project}/absolute:/absolute", "./c:/c"]
    db = service("exec sleep 1000", volumes=mounts, stop_signal="SIGKILL") | {"x-gary": {"backup": {"live": True}}}
    with host.having(project / "lib", Path("/var/lib")):
        deploy(host, project, f"{project}/repository", {"db": db})
        host.agent.gary("backup", "shop")
        host.agent.gary("drill", "shop", "--backup", "--keep")
        compose = project / "compose.yaml"
        compose.write_text(compose.read_text().replace("exec", "echo new | tee -a /inner/a /absolute/b /c; exec"))
        host.agent.gary("deploy", str(compose), "--name", "shop-drill")
        done = host.agent.run("run", "shop-drill/db", "--", "sh", "-c", "cat /data/inner/a /absolute/b /c; ip route")
        assert (done.output.split()[:6], "default" in done.output) == (["old", "new"] * 3, False), done.talk
        host.agent.gary("remove", "shop-drill")
        hosts.eventually(lambda: not [*project.glob("lib/gary-apps/*/*")], 60.0, "the drill's data is deleted")
    assert [file.read_text() for file in files] == ["old\n"] * 3
