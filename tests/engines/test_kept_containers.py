"""A restart, and a stop with a start, keep what they keep under Docker Compose."""

import pytest

from tests.engines.engines import IMAGE
from tests.engines.test_from_compose import WITHIN_S, write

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
