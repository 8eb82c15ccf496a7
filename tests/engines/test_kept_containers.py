"""A restart, and a stop with a start, keep what they keep under Docker Compose."""

import pytest

from tests.engines.engines import IMAGE
from tests.engines.releases import PRESENT, released
from tests.engines.test_from_compose import WITHIN_S, service, write
from tests.engines.test_volume_names import file as replicated

pytestmark = pytest.mark.engine

PLACES = ("/outside", "/named", "/anonymous")
RUN = (
    f"for d in {' '.join(PLACES)}; do mkdir -p $$d; cat /run/secrets/word >> $$d/runs; done; echo hello; "
    "trap 'exit 0' TERM; sleep 9999 & wait"
)
HOOK = "echo {} >> /hooks"
SHOP = {
    "name": "shop",
    "services": {
        "db": {
            "image": IMAGE,
            "pull_policy": "never",
            "command": ["sh", "-c", RUN],
            "restart": "no",
            "volumes": ["data:/named", "/anonymous"],
            "networks": ["front", "back"],
            "ports": ["8080:80"],
            "secrets": ["word"],
            "post_start": [{"command": ["sh", "-c", HOOK.format("start")]}],
            "pre_stop": [{"command": ["sh", "-c", HOOK.format("stop")]}],
        }
    },
    "volumes": {"data": {}},
    "networks": {"front": {}, "back": {}},
    "secrets": {"word": {"file": "word"}},
}


def test_files_logs_and_volumes_outlast_a_restart_a_stop_a_prune_and_a_reboot(hosts):
    with hosts.own_directories() as project:
        (host,) = hosts.start_agents(1)
        gary, path = host.agent.gary, write(host, project, SHOP)
        (host.machine.outside(project) / "word").write_text("run\n")

        def read(file):
            (container,) = host.running()
            return host.docker("exec", container.id, "cat", file).split()

        def lines():
            return host.agent.run("logs", "shop").output.count("hello")

        def runs():
            return [len(read(f"{place}/runs")) for place in PLACES], lines()

        def addresses():
            (container,) = host.running()
            networks = host.engine.ask("GET", f"/containers/{container.id}/json")["NetworkSettings"]["Networks"]
            return sorted(each["IPAddress"] for each in networks.values())

        gary("deploy", path)
        first = addresses()
        gary("restart", "shop")
        assert runs() == ([2, 2, 2], 2)

        gary("stop", "shop")
        host.engine.prune_volumes()
        host.docker("network", "prune", "--force")
        host.power_off()
        host.power_on()
        host.agent.start()
        hosts.always(lambda: not host.running(), 3.0, "the service stays stopped")
        assert lines() == 2
        rival = host.docker("run", "--detach", "--publish", "8080:80", IMAGE, "sleep", "9999").strip()
        gary("start", "shop", "--detach")
        hosts.eventually(lambda: "8080" in str(gary("status", "shop")), WITHIN_S, "the port is taken")
        host.docker("rm", "--force", rival)
        hosts.eventually(lambda: gary("status", "shop")["state"] == "whole", WITHIN_S, "the service starts")
        assert (runs(), addresses()) == (([3, 3, 3], 3), first)
        assert read("/hooks") == ["start", "stop"] * 2 + ["start"]

        gary("restart", "shop", "--recreate")
        assert runs() == ([1, 4, 4], 1)

        gary("stop", "shop")
        gary("remove", "shop")
        hosts.eventually(lambda: not host.engine.containers(running=False), WITHIN_S, "no container is left")


@pytest.mark.soak
def test_a_stopped_container_stays_only_while_its_replicated_data_does(hosts):
    everyone = hosts.start_agents(3)
    gary = everyone[0].agent.gary
    hosts.deploy(everyone[0], replicated(replicate=True, partition="failover"))

    def add(word):
        """Write ``word`` into the data and outside it. Return the host, and what both places have."""
        (host,) = (host for host in everyone if host.running())
        line = f"for f in /data/marks /marks; do echo {word} >> $f; sync $f; echo $(cat $f); done"
        return host, *host.docker("exec", host.running()[0].id, "sh", "-c", line).splitlines()

    home, *_ = add("a")
    gary("restart", "shop")
    gary("stop", "shop")
    home.agent.stop()
    home.agent.start()
    home.engine.prune_volumes()
    gary("start", "shop")
    assert add("b") == (home, "a b", "a b")

    other = next(host for host in everyone if host is not home)
    gary("stop", "shop")
    gary("move", "shop/db", "--to", other.name)
    gary("start", "shop")
    assert add("c") == (other, "a b c", "c")
    assert not home.engine.containers("gary.slot", running=False)

    gary("stop", "shop")
    hosts.deploy(everyone[0], replicated())
    assert add("d") == (other, "a b c d", "d")


@pytest.mark.soak
def test_an_agent_that_cannot_keep_containers_restarts_only_with_recreate(hosts):
    (host,) = hosts.start_agents(1, release=released("0.17.0"))
    hosts.deploy(host, {"name": "shop", "services": {"web": service()}})
    before, host.agent.release = host.running(), PRESENT  # Only the CLI is new.
    refused = host.agent.run("restart", "shop")
    assert ("too old to keep containers" in refused.talk, host.running()) == (True, before)
    host.agent.gary("restart", "shop", "--recreate")
    assert host.running()[0].id != before[0].id
