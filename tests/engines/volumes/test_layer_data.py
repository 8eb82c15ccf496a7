"""A real Redis without a volume keeps its keys through a reboot, and with the commands in a deploy's refusal."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster
from tests.programs import images

pytestmark = [pytest.mark.engine, pytest.mark.soak]

WITHIN_S = 120.0
WRITE_DATABASE = "mkdir -p /tmp/pg/global; echo 1 >/tmp/pg/global/pg_control; exec sleep 1000000"


def test_databases_without_a_volume_keep_their_host_and_their_containers(hosts: Cluster) -> None:
    with hosts.own_directories() as project:
        first, home, _ = nodes = hosts.start_agents(3)
        for host in nodes:
            replace(images.REDIS, volumes=[]).give_to(host)
        plain = {"image": IMAGE, "stop_signal": "SIGKILL"}
        services = {
            "redis": {"image": "redis:test", "pull_policy": "never"},
            "db": plain | {"command": ["sh", "-c", WRITE_DATABASE]},
            "web": plain | {"command": list(SLEEP)},
        }
        there = {"deploy": {"placement": {"constraints": [f"node.hostname == {home.name}"]}}}
        hosts.deploy(first, {"name": "shop", "services": {name: each | there for name, each in services.items()}})
        hosts.deploy(first, file := {"name": "shop", "services": services})

        def redis(*command: str) -> str:
            return first.agent.run("exec", "shop/redis", "--", "redis-cli", *command).output.strip()

        def containers() -> set[str]:
            return {each.id for each in home.running() if each.slot != "web/1"}

        def bound() -> object:
            return first.agent.gary("status", "shop").get("bound_by_databases")

        before = containers()
        assert (redis("set", "key", "kept"), redis("save"), len(before)) == ("OK", "OK", 2)
        hosts.eventually(lambda: bound() == ["db", "redis"], WITHIN_S, "both databases are known")
        home.power_off()
        up = [host for host in nodes if host is not home]
        hosts.eventually_each_once(["web/1"], WITHIN_S, "only the stateless service fails over", on=up)
        print(first.agent.run("status", "shop").output)
        home.boot()
        hosts.eventually(lambda: redis("get", "key") == "kept" and containers() == before, WITHIN_S, "they are back")

        services["redis"] |= {"environment": {"EDITED": "1"}}
        refused = first.agent.run("deploy", str(hosts.write(file)))
        print(refused.talk)
        assert (refused.exit_code, redis("set", "key", "newer")) == (5, "OK")
        stop, copy, volume = re.findall(r"(?<= )'(?:sudo )?([^']*)'", " ".join(refused.talk.split()))[:3]
        first.agent.gary(*stop.split()[stop.split().index("stop") :])
        home.docker(*copy.replace(" ./", f" {project}/").split()[1:])
        services["redis"] |= {"volumes": [volume]}
        home.machine.outside(project / "compose.json").write_text(hosts.write(file).read_text())
        home.agent.gary("deploy", str(project / "compose.json"), "--replace")
        print(first.agent.run("status", "shop").output)
        hosts.eventually(lambda: redis("get", "key") == "newer" and bound() == ["db"], 30.0, "the volume has the keys")
