"""Services that need one host's address, device, path or volume, or that have only loopback ports."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

pytestmark = [pytest.mark.engine, pytest.mark.soak]

ADDRESS = "192.0.2.7"


def application(name: str, **services: dict[str, Any]) -> dict[str, Any]:
    common = {"image": IMAGE, "command": list(SLEEP), "stop_signal": "SIGKILL"}
    return {"name": name, "services": {key: common | each for key, each in services.items()}}


def where(hosts: Cluster) -> dict[str, list[str]]:
    running = hosts.running()
    return {slot: [name for name in running if slot in running[name]] for slots in running.values() for slot in slots}


def said(host: Host, *command: str, exit_code: int = 0) -> str:
    result = host.agent.run(*command)
    print("$ gary", *command, "\n" + result.talk + result.output)
    assert result.exit_code == exit_code, result.talk
    return " ".join((result.talk + result.output).split())


def test_services_start_on_the_host_with_what_they_need_and_stay_there(hosts: Cluster) -> None:
    first, second, third = hosts.start_agents(3)
    with hosts.own_directories() as path:
        file = application(
            "home",
            logs={"ports": [f"{ADDRESS}:5514:514/udp"]},
            player={"volumes": [f"{path}/media:/media:ro"]},
            reader={"volumes": ["books:/books:ro"]},
            meter={"devices": ["/dev/null:/dev/meter"]},
            admin={"ports": ["127.0.0.1:8080:80"]},
        ) | {"volumes": {"books": {"external": True}}}
        third.machine.run(["mkdir", str(path / "media")])
        third.docker("volume", "create", "books")
        assert f"no host has the address {ADDRESS}" in said(first, "deploy", str(hosts.write(file)), exit_code=5)

        third.machine.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"])
        hosts.eventually(lambda: not first.agent.run("deploy", str(hosts.write(file)), "--dry-run").exit_code, 10, "ok")
        assert f"logs can run only on {third.name}" in said(first, "deploy", str(hosts.write(file)))
        placed = {f"{name}/1": [third.name] for name in ("logs", "player", "reader")} | {"admin/1": [first.name]}
        assert placed.items() <= where(hosts).items()
        assert f"logs/1 stays down: no other host has the address {ADDRESS}" in said(third, "status", "home")
        assert "home/reader/1: no other host has the volume books" in said(third, "drain")
        assert f"programs on {first.name} may use 127.0.0.1:8080" in said(first, "drain")
        assert placed.items() <= where(hosts).items()
        said(first, "undrain")

        third.machine.run(["ip", "address", "delete", f"{ADDRESS}/32", "dev", "lo"])
        second.machine.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"])
        hosts.eventually(lambda: where(hosts).get("logs/1") == [second.name], 60, "the service follows its address")

        said(first, "move", "home/admin", "--to", second.name)
        said(first, "move", "home/admin", "--to", first.name)
        first.power_off()
        hosts.eventually(lambda: "has left" in second.agent.run("status", "home").output, 60, "it fails over")
        assert f"programs on {first.name} no longer reach admin/1 at 127.0.0.1:8080" in said(second, "status", "home")
        first.boot()
        hosts.eventually(lambda: where(hosts).get("admin/1") == [first.name], 60, "it returns with its host")
        second.machine.run(["ip", "address", "delete", f"{ADDRESS}/32", "dev", "lo"])


def test_a_reader_runs_only_where_its_directory_has_files(hosts: Cluster) -> None:
    first, second, third = hosts.start_agents(3)
    with hosts.own_directories() as path:
        for host in (first, second, third):
            host.machine.run(["mkdir", "-p", str(path / "media/films"), str(path / "media/lost+found/1")])
        third.machine.run(["touch", str(path / "media/films/one")])
        file = application("home", player={"volumes": [f"{path}/media:/media:ro"], "deploy": {"replicas": 2}})
        assert f"player can run only on {third.name}" in said(first, "deploy", str(hosts.write(file)))
        assert where(hosts) == {"player/1": [third.name], "player/2": [third.name]}

        third.power_off()
        hosts.eventually(lambda: "does not have files in" in first.agent.run("status", "home").output, 60, "it waits")
        assert hosts.count([first, second]) == 0
        second.machine.run(["touch", str(path / "media/films/one")])
        hosts.eventually(lambda: hosts.count([second]) == 2, 90, "it starts where the files are now")
        assert hosts.count([first]) == 0
