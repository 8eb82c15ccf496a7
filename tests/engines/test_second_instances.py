"""Tests on a real engine that Gary reports a second instance of a service, and no backup tool."""

from __future__ import annotations

import pytest

from tests.engines.engines import IMAGE
from tests.engines.test_from_compose import compose, service, shop, write

pytestmark = pytest.mark.engine


@pytest.mark.parametrize(
    "volume",
    ["data:/named", *(pytest.param(each, marks=pytest.mark.soak) for each in ("./files:/relative", "/anonymous"))],
)
def test_compose_up_after_a_take_over_is_reported_and_a_backup_is_not(hosts, volume):
    with hosts.own_directories() as project:
        (home,) = hosts.start_agents(1)
        path = write(home, project, shop(db=service(volumes=[volume], restart="always")))
        compose(home, path, "up", "--detach")
        home.agent.gary("deploy", path, "--take-over")

        def wait_for(*codes):
            def found():
                status = home.agent.ask("/v1/deployments/shop")
                return tuple(each["code"] for each in (*status["problems"], *status["other_problems"]))

            hosts.eventually(lambda: found() == codes, 15.0, f"the problems are {codes}")

        beside = "run", "--detach", "--volumes-from", "shop-db-1"
        server = [part.replace("$$", "$") for part in service()["command"]]
        home.docker(*beside, "--label", "gary.shares-data", IMAGE, *server)
        compose(home, path, "run", "--detach", "db", "sleep", "9999")
        compose(home, path, "up", "--detach", "--force-recreate")
        wait_for("second_instance")
        for command in (["doctor"], ["deploy", path, "--timeout", "1"]):
            said = home.agent.run(*command)
            assert said.exit_code == 1, said.talk
            words = (said.output + said.talk).split()
            assert "docker update --restart no shop-db-1 && docker stop shop-db-1" in " ".join(words)
        home.docker("stop", "shop-db-1")
        wait_for()

        home.docker(*beside, IMAGE, *server)
        wait_for("second_instance_suspected")
        said = home.agent.run("deploy", path)
        assert (said.exit_code, "gary.shares-data" in said.talk) == (0, True), said.talk
