"""Tests that a volume which only the image declares gives its slot a home, unless it is unwritten."""

from __future__ import annotations

import pytest

from gary.core.deployments.data.anonymous_volumes import SETTLE_S, WATCH_S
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
        assert [said.count(f"{name} will not move if its host fails") for name in ("new", "db", "cache")] == [1, 1, 0]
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


def test_files_from_the_image_are_no_data_until_the_service_changes_them(hosts):
    with hosts.own_directories() as project:
        first, *_ = started = hosts.start_agents(2)
        dockerfile = f"FROM {IMAGE}\nRUN mkdir -p /seed/inner && echo defaults > /seed/inner/file\nVOLUME /seed"
        first.docker("build", "--tag", "seeded:latest", "-", stdin=dockerfile)
        seeded = service(image="seeded:latest")
        first.agent.gary("deploy", write(first, project, shop(idle=seeded, late=seeded)))

        def bound():
            return first.agent.gary("status", "shop").get("bound_by_anonymous_volumes", [])

        assert bound() == ["idle", "late"]
        hosts.eventually(lambda: not bound(), SETTLE_S + WITHIN_S, "both volumes are seen unwritten")
        ((host, container),) = ((h, each) for h in started for each in h.running() if each.slot == "late/1")
        host.docker("exec", container.id, "sh", "-c", "echo row >> /seed/inner/file")
        hosts.eventually(lambda: bound() == ["late"], 3 * WATCH_S, "the written volume is data")
        assert [row["node_name"] for row in first.agent.gary("status", "shop")["data"]] == [host.name]
