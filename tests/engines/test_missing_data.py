"""A service waits while a real disk or engine lacks its data."""

import contextlib

import pytest

from tests.engines.engines import IMAGE
from tests.engines.test_from_compose import WITHIN_S, compose, service, shop, starts, write

pytestmark = pytest.mark.engine


def problems(host):
    status = host.agent.ask("/v1/deployments/shop")
    found = (*status.get("problems", ()), *status.get("other_problems", ()))
    return sorted((each["code"], each.get("title", "")) for each in found)


def test_services_wait_for_pruned_and_unmounted_data_until_it_is_back_or_given_up(hosts):
    with hosts.own_directories() as project, contextlib.ExitStack() as mounted:
        (host,) = hosts.start_agents(1)
        disk, path = project / "disk", project / "mount-point"
        for each in (disk, path):
            host.machine.outside(each).mkdir()
        mounted.enter_context(host.having(disk, path))
        mounts = {"db": "data:/named", "files": f"{path}:/relative", "idle": "/unused", "queue": "/anonymous"}
        file = shop(**{name: service(volumes=[mount]) for name, mount in mounts.items()})
        host.agent.gary("deploy", write(host, project, file))
        host.agent.gary("stop", "shop")
        host.docker("container", "prune", "--force")
        host.docker("volume", "rm", *host.docker("volume", "ls", "--quiet").split())
        mounted.close()

        host.agent.gary("start", "shop", "--detach")
        missing = [("data_missing", f"the data of shop/{name}/1 is missing") for name in ("db", "files", "queue")]
        hosts.eventually(lambda: problems(host) == missing and hosts.count(), WITHIN_S, "three services wait")
        assert hosts.running()[host.name] == ["idle/1"]
        assert "is missing" in " ".join(host.agent.run("run", "shop/db", "--", "true").talk.split())
        assert "shop_data" not in host.docker("volume", "ls")
        doctor = host.agent.run("doctor")
        assert doctor.exit_code == 1
        assert "gary accept shop/db/1 --empty" in " ".join(doctor.output.split())

        slow_restore = "echo first > /to/starts; sleep 3; echo second >> /to/starts"
        host.docker("run", "--rm", "--volume", "shop_data:/to", IMAGE, "sh", "-c", slow_restore)
        mounted.enter_context(host.having(disk, path))
        host.agent.gary("accept", "shop/queue/1", "--empty")
        replaced = [("data_replaced", "the data of shop/db/1 was replaced")]
        hosts.eventually(lambda: hosts.count() == 4 and problems(host) == replaced, WITHIN_S, "all services run")
        assert starts(host, "db/1", "/named")[:2] == ["first", "second"]
        assert (len(starts(host, "files/1", "/relative")), len(starts(host, "queue/1", "/anonymous"))) == (2, 1)


def test_a_taken_over_anonymous_volume_is_found_after_a_prune_and_a_restart_of_the_agent(hosts):
    with hosts.own_directories() as project:
        (host,) = hosts.start_agents(1)
        path = write(host, project, shop(db=service(volumes=["/anonymous"])))
        compose(host, path, "up", "--detach")
        host.agent.gary("deploy", path, "--take-over")
        host.agent.gary("stop", "shop")
        host.agent.stop()
        host.docker("container", "prune", "--force", "--filter", "label=gary.slot")
        host.docker("volume", "rm", *host.docker("volume", "ls", "--quiet", "--filter", "dangling=true").split())
        host.agent.start()
        host.agent.gary("start", "shop")
        assert len(starts(host, "db/1", "/anonymous")) == 3
