"""Commands from different hosts merge. The tests judge by the containers, PostgreSQL's rows and the open ports."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.engines.agents import CommandResult
from tests.engines.databases import POSTGRESQL
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import PORT, answering, anywhere, response_to, service
from tests.engines.requirement import postgresql

pytestmark = [pytest.mark.engine, pytest.mark.soak]

NODES = 3
WITHIN_S = 90.0
DATABASE_IMAGE = "postgresql:1"


def server(version: int, published: int = 0) -> dict[str, Any]:
    ports = [{"target": PORT, "published": published, "mode": "ingress"}] if published else []
    return {**anywhere(*answering(f"echo {version}")), "labels": {"version": str(version)}, "ports": ports}


def versions(nodes: Sequence[Host]) -> list[tuple[str, int]]:
    """Return the slot and the version of each running container."""
    return sorted((each.slot, int(each.labels["version"])) for host in nodes for each in host.running())


def run_deploy(host: Host, directory: Path, file: Mapping[str, Any], *flags: str) -> CommandResult:
    """Each host has its own copy of the file."""
    path = directory / f"{file['name']}-{host.name}.yaml"
    path.write_text(json.dumps(file))
    return host.agent.run("deploy", str(path), *flags, timeout_s=WITHIN_S * 2)


def deploy(host: Host, directory: Path, file: Mapping[str, Any], *flags: str) -> None:
    done = run_deploy(host, directory, file, *flags)
    assert done.exit_code == 0, done.talk


def cut_off(hosts: Cluster, nodes: Sequence[Host], host: Host) -> None:
    others = [each for each in nodes if each is not host]
    hosts.divide([host])
    hosts.eventually(
        lambda: hosts.sees(host, [host]) and all(hosts.sees(each, others) for each in others),
        WITHIN_S,
        "both sides have noticed the partition",
    )


def settles(hosts: Cluster, nodes: Sequence[Host], app: str, wanted: Mapping[str, int]) -> list[str]:
    """Wait until the hosts agree, and these versions run and stay. Return the codes of the problems."""

    def statuses() -> list[Any]:
        return [host.agent.ask(f"/v1/deployments/{app}") for host in nodes]

    def runs() -> bool:
        return versions(nodes) == sorted((f"{name}/1", version) for name, version in wanted.items())

    def agree() -> bool:
        found = statuses()
        return len({each["stamp"] for each in found}) == 1 and all(each["state"] == "whole" for each in found)

    hosts.eventually(lambda: all(hosts.sees(each, nodes) for each in nodes) and agree(), WITHIN_S, "the hosts agree")
    hosts.eventually(runs, WITHIN_S / 3, f"these versions run: {wanted}")
    hosts.always(runs, 3.0, "the versions stay")
    return [each["code"] for each in statuses()[0]["other_problems"]]


def test_postgresql_keeps_its_new_volume_although_a_cut_off_host_deploys_another_service_twice(
    hosts: Cluster, nodes: list[Host], tmp_path: Path
) -> None:
    home, _, stale = nodes
    home.engine.import_image(image_archive(*postgresql()), DATABASE_IMAGE)
    psql = [str(Path(postgresql()[0]).with_name("psql")), "-h", home.ip, "-U", "nobody", "-d", "postgres", "-Atc"]

    def query(sql: str) -> str:
        return subprocess.run(home.machine.entering([*psql, sql]), capture_output=True, text=True, check=False).stdout

    def file(db: int, web: int) -> dict[str, Any]:
        database = service(home, "sh", "-ec", POSTGRESQL, image=DATABASE_IMAGE)
        database |= {"network_mode": "host", "volumes": [f"data{db}:/data"], "labels": {"version": str(db)}}
        return {"name": "shop", "services": {"db": database, "web": server(web)}, "volumes": {f"data{db}": {}}}

    def insert(row: str) -> None:
        hosts.eventually(lambda: query("SELECT 1"), WITHIN_S, "PostgreSQL answers")
        assert query(f"CREATE TABLE orders AS SELECT '{row}' AS item")

    deploy(home, tmp_path, file(1, 1))
    insert("old")
    cut_off(hosts, nodes, stale)
    deploy(home, tmp_path, file(2, 1), "--service", "db", "--new-data")
    insert("new")
    for version in (2, 3):
        deploy(stale, tmp_path, file(1, version), "--service", "web")
    hosts.unite()
    assert "command_overridden" not in settles(hosts, nodes, "shop", {"db": 2, "web": 3})
    assert query("SELECT item FROM orders").split() == ["new"]


def test_two_jobs_that_deploy_different_services_at_once_both_succeed(
    hosts: Cluster, nodes: list[Host], tmp_path: Path
) -> None:
    def file(version: int) -> dict[str, Any]:
        return {"name": "jobs", "services": {"api": server(version), "web": server(version)}}

    deploy(nodes[0], tmp_path, file(1))
    for version in (2, 3, 4):
        # Without latency, the commands would rarely overlap.
        with nodes[0].sending_at("256kbit"), nodes[1].sending_at("256kbit"):
            jobs = [(host, file(version), name) for host, name in zip(nodes, ("api", "web"), strict=False)]
            in_parallel(lambda job: deploy(job[0], tmp_path, job[1], "--service", job[2], "-d"), jobs)
        assert "command_overridden" not in settles(hosts, nodes, "jobs", {"api": version, "web": version})


def test_a_stale_host_undoes_no_deploy_by_a_rollback_or_by_a_deploy_after_its_boot(
    hosts: Cluster, nodes: list[Host], tmp_path: Path
) -> None:
    def file(api: int, web: int) -> dict[str, Any]:
        return {"name": "stale", "services": {"api": server(api), "web": server(web)}}

    first, second, stale = nodes
    for version in (1, 2):
        deploy(first, tmp_path, file(1, version))
    cut_off(hosts, nodes, stale)
    deploy(first, tmp_path, file(1, 3), "--service", "web")
    stale.agent.gary("rollback", "stale", "-d")
    hosts.unite()
    assert "command_overridden" in settles(hosts, nodes, "stale", {"api": 1, "web": 3})
    rows = second.agent.gary("history", "stale")["generations"]
    assert [(row["action"], row["host"]) for row in rows if row["outcome"] == "overridden"] == [
        ("rollback", stale.name)
    ]

    stale.power_off()
    hosts.eventually(lambda: hosts.sees(first, [first, second]), WITHIN_S, "the loss is noticed")
    deploy(first, tmp_path, file(1, 4), "--service", "web")
    stale.power_on()
    hosts.divide([stale])  # Otherwise it would catch up while the command starts.
    stale.agent.start()
    deploy(stale, tmp_path, file(2, 3), "--service", "api", "-d")
    hosts.unite()
    assert "command_overridden" not in settles(hosts, nodes, "stale", {"api": 2, "web": 4})


def test_a_port_stays_open_and_reserved_while_an_update_to_another_port_fails(
    hosts: Cluster, nodes: list[Host], tmp_path: Path
) -> None:
    old_port, new_port, first = 8480, 8481, nodes[0]

    def file(version: int, port: int, check: str) -> dict[str, Any]:
        web = server(version, port)
        web["healthcheck"] = {"test": ["CMD", check], "interval": "1s", "retries": 2}
        web["deploy"]["update_config"] |= {"order": "start-first"}
        return {"name": "ports", "services": {"web": web}}

    def answers(port: int, text: str) -> bool:
        return all(response_to(nodes[1], host.ip, port) == text for host in nodes)

    other = {"name": "other", "services": {"page": server(9, old_port)}}
    deploy(first, tmp_path, file(1, old_port, "true"))
    hosts.eventually(lambda: answers(old_port, "1"), WITHIN_S, "the port is open")
    assert run_deploy(first, tmp_path, file(2, new_port, "false"), "--timeout", "30").exit_code != 0
    hosts.always(lambda: answers(old_port, "1"), 3.0, "the old version still answers on the old port")
    refused = run_deploy(nodes[1], tmp_path, other, "--timeout", "20")
    assert (refused.exit_code != 0, str(old_port) in refused.talk) == (True, True), refused.talk
    assert answers(old_port, "1")

    deploy(first, tmp_path, file(3, new_port, "true"))
    hosts.eventually(lambda: answers(new_port, "3") and answers(old_port, ""), WITHIN_S, "only the new port is open")
    hosts.eventually(lambda: not run_deploy(nodes[1], tmp_path, other).exit_code, WITHIN_S, "the old port is free")
    hosts.eventually(lambda: answers(old_port, "9"), WITHIN_S, "the other application has it")
