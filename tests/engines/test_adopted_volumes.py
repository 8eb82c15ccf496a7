"""Tests that a volume which only the image declares has a home once it is taken over from real Docker Compose."""

from __future__ import annotations

import pytest

from tests.engines.engines import IMAGE
from tests.engines.test_from_compose import WITHIN_S, compose, service, shop, starts, write

pytestmark = pytest.mark.engine


@pytest.mark.parametrize("moves", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_database_waits_for_its_host_and_a_cache_does_not(hosts, moves):
    with hosts.own_directories() as project:
        other, _, home = hosts.start_agents(3)
        home.docker("build", "--tag", "db:latest", "-", stdin=f"FROM {IMAGE}\nVOLUME /anonymous")
        db = service(image="db:latest")
        file = shop(db=db, cache=service(volumes=["/anonymous"]) | {"x-gary": {"partition": "heal"}})
        compose(home, write(home, project, file), "up", "--detach")
        file["services"]["new"] = db
        done = home.agent.run("deploy", write(home, project, file), "--take-over")
        said = " ".join(done.talk.split())
        assert done.exit_code == 0, said
        assert [said.count(f"{name} has an anonymous volume") for name in ("new", "db", "cache")] == [1, 0, 0]
        assert "db will not move if its host fails" in said
        if moves:
            other.agent.gary("remove", "shop")
            home.agent.gary("deploy", write(home, project, file))
            other.agent.gary("stop", "shop/db")
            other.agent.gary("move", "shop/db", "--to", other.name)
            other.agent.gary("start", "shop/db")
            home, other = other, home

        def is_only_db_held():
            states = {row["slot"]: row["state"] for row in other.agent.gary("status", "shop")["slots"]}
            return (states["db/1"], states["cache/1"]) == ("held", "healthy")

        home.power_off()
        hosts.eventually(is_only_db_held, WITHIN_S, "db is held, and the cache runs elsewhere")
        home.boot()
        hosts.eventually(lambda: "db/1" in hosts.running().get(home.name, ()), WITHIN_S, "db runs at home")
        hosts.eventually(lambda: len(starts(home, "db/1", "/anonymous")) == 3 + 2 * moves, WITHIN_S, "db has its data")
