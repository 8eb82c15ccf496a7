"""A journey beside real Docker Compose: the guard against a second instance, existing volumes and take-overs."""

from __future__ import annotations

import json
import re
from dataclasses import replace

import pytest

from tests.engines import compose_projects
from tests.engines.compose_projects import (
    DATA,
    WITHIN_S,
    compose,
    compose_file,
    service,
    shop,
    starts,
    under_compose,
    write,
)
from tests.engines.engines import IMAGE, image_archive
from tests.programs import images

pytestmark = [pytest.mark.engine, pytest.mark.usefixtures("each_compose")]
each_compose = compose_projects.each_compose

NODES = 3
REFUSED = 5


def test_a_deploy_never_shares_data_with_compose_and_finds_its_volume_after_compose_down(hosts, nodes):
    with hosts.own_directories() as project:
        first, second, home = nodes
        file = shop(db=service(volumes=["data:/named", "./files:/relative"]))
        path = write(home, project, file)
        compose(home, path, "up", "--detach")
        home.docker("run", "--detach", "--name", "backup", "--volume", "shop_data:/source", IMAGE, "sleep", "9999")

        for flags in ((), ("--name", "other")):
            refused = home.agent.run("deploy", path, *flags)
            assert refused.exit_code == REFUSED, refused.talk
            assert f"the container shop-db-1 on {home.name} is writing to" in " ".join(refused.talk.split())
            assert "--take-over" in refused.talk
        elsewhere = shop(db=service(volumes=["./files:/relative"]))
        elsewhere["services"]["db"]["deploy"] = {"placement": {"constraints": [f"node.hostname == {second.name}"]}}
        home.machine.outside(project / "elsewhere.yaml").write_text(json.dumps(elsewhere))
        refused = home.agent.run("deploy", str(project / "elsewhere.yaml"))
        assert "cannot upload ./files: the container shop-db-1 on this machine" in refused.talk
        assert hosts.count() == 0

        compose(home, path, "down")
        for host in (first, home):
            host.engine.import_image(image_archive(), "with-volume", config={"Volumes": {"/anonymous": {}}})
        blog = {"name": "blog", "services": {"db": service(image="with-volume")}}
        compose(home, write(home, project / "blog", blog), "create")
        refused = first.agent.run("deploy", write(first, project / "blog", blog))
        assert f"blog-db-1 on {home.name} has data at /anonymous" in " ".join(refused.talk.split())
        assert refused.exit_code
        assert hosts.count() == 0

        first.agent.gary("deploy", write(first, project, shop(db=service(volumes=["data:/named"]))))
        assert len(starts(home, "db/1", "/named")) == 2

        first.agent.gary("stop", "shop")
        compose(home, path, "up", "--detach")
        first.agent.gary("start", "shop", "--detach")
        said = "the container shop-db-1 writes to the same data"
        hosts.eventually(lambda: said in str(first.agent.gary("status", "shop")), WITHIN_S, said)
        assert hosts.count() == 0
        compose(home, path, "down")
        hosts.eventually(lambda: hosts.count() == 1, WITHIN_S, "the service starts once Compose has stopped")


def test_compose_up_after_a_take_over_is_reported_and_a_backup_is_not(hosts, nodes):
    with hosts.own_directories() as project:
        home = nodes[-1]
        path = write(home, project, compose_file("wiki", db=service(volumes=["data:/named"], restart="always")))
        compose(home, path, "up", "--detach")
        home.agent.gary("deploy", path, "--take-over")

        def wait_for(*codes):
            def found():
                status = home.agent.ask("/v1/deployments/wiki")
                return tuple(each["code"] for each in (*status["problems"], *status["other_problems"]))

            hosts.eventually(lambda: found() == codes, WITHIN_S, f"the problems are {codes}")

        beside = "run", "--detach", "--volumes-from", "wiki-db-1"
        server = [part.replace("$$", "$") for part in service()["command"]]
        home.docker(*beside, "--label", "gary.shares-data", IMAGE, *server)
        compose(home, path, "run", "--detach", "db", "sleep", "9999")
        compose(home, path, "up", "--detach", "--force-recreate")
        wait_for("second_instance")
        for command in (["doctor"], ["deploy", path, "--timeout", "1"]):
            said = home.agent.run(*command)
            assert said.exit_code == 1, said.talk
            words = (said.output + said.talk).split()
            assert "docker update --restart no wiki-db-1 && docker stop wiki-db-1" in " ".join(words)
        home.docker("stop", "wiki-db-1")
        wait_for()

        home.docker(*beside, IMAGE, *server)
        wait_for("second_instance_suspected")
        said = home.agent.run("deploy", path)
        assert (said.exit_code, "gary.shares-data" in said.talk) == (0, True), said.talk


def test_a_take_over_from_a_laptop_keeps_all_data_the_image_the_port_and_the_hostname(hosts, nodes):
    with hosts.own_directories() as project:
        laptop, _, home = nodes
        home.docker("build", "--tag", "db:latest", "-", stdin=f"FROM {IMAGE}\nVOLUME /anonymous\nRUN echo old > /v")
        db = service(image="db:latest", restart="always", volumes=["data:/named", "./files:/relative"])
        web = service(restart="on-failure", stop_signal="SIGKILL", ports=["8080:80"], depends_on=["db"])
        file = compose_file("store", db=db, web=web, load=service(command=["echo", "loaded"]))
        path = write(home, project, file)
        compose(home, path, "up", "--detach")
        home.docker("tag", IMAGE, "db:latest")
        hostname = home.docker("exec", "store-db-1", "hostname").strip()
        checkout = write(laptop, project / "checkout", file)
        laptop.machine.outside(project / "checkout" / "files").mkdir()
        laptop.machine.outside(project / "checkout" / "files" / "starts").write_text("sample\n")

        home.docker("exec", "store-web-1", "sh", "-c", "mkdir -p /srv/db /tmp; touch /srv/db/dump.rdb /srv/a /tmp/b")
        refused = laptop.agent.run("deploy", checkout, "--take-over")
        assert (refused.exit_code, under_compose(home)) == (REFUSED, ["db", "web"]), refused.talk
        assert "store-web-1 has the data of Redis in /srv/db" in refused.talk
        home.docker("exec", "store-web-1", "rm", "-r", "/srv/db")

        done = laptop.agent.run("deploy", checkout, "--take-over")
        assert done.exit_code == 0, done.talk
        assert re.findall(r"\S+ has \d+ files? in: .*", done.talk) == ["store-web-1 has 1 file in: /srv/a"]
        assert "A /srv/a" in home.docker("diff", "store-web-1")
        assert "Stop store-web-1, store-db-1, in that order" in done.talk
        assert "load/1 replaces store-load-1, which has finished" in done.talk
        assert "loaded" not in laptop.agent.run("logs", "store/load").output
        assert hosts.running()[home.name] == ["db/1", "web/1"]
        assert under_compose(home) == []
        assert [starts(home, "db/1", directory) for directory in DATA] == [[hostname] * 2] * 3
        assert laptop.agent.run("exec", "store/db", "--", "cat", "/v").output == "old\n"

        # Neither a container nor the agent's memory is left to tell which anonymous volume the slot had.
        laptop.agent.gary("stop", "store")
        home.power_off()
        home.boot()
        hosts.eventually(lambda: hosts.sees(laptop, nodes), WITHIN_S, "the host is back")
        laptop.agent.gary("start", "store")
        assert under_compose(home) == []
        assert [starts(home, "db/1", directory) for directory in DATA] == [[hostname] * 3] * 3

        laptop.agent.gary("remove", "store")
        compose(home, path, "start")
        assert home.docker("exec", "store-db-1", "cat", "/anonymous/starts").split()[:3] == [hostname] * 3


@pytest.mark.soak
def test_a_take_over_that_cannot_prepare_leaves_compose_running_and_a_retry_takes_its_fixed_subnet(hosts):
    with hosts.own_directories() as project:
        (home,) = hosts.start_agents(1)
        db = service(volumes=["data:/named"], networks={"fixed": {"ipv4_address": "172.29.7.9"}})
        file = shop(db=db, web=service()) | {"networks": {"fixed": {"ipam": {"config": [{"subnet": "172.29.7.0/24"}]}}}}
        path = write(home, project, file)
        compose(home, path, "up", "--detach")
        file["services"]["web"]["cpus"] = 4096  # The engine refuses to create such a container.
        failed = home.agent.run("deploy", write(home, project, file), "--take-over", "--timeout", "4")
        assert failed.exit_code == 1, failed.talk
        assert "Compose still runs shop" in failed.talk
        assert (under_compose(home), hosts.count()) == (["db", "web"], 0)
        del file["services"]["web"]["cpus"]
        home.agent.gary("deploy", write(home, project, file), "--take-over")
        assert (under_compose(home), len(starts(home, "db/1", "/named"))) == ([], 2)
        assert "inet 172.29.7." in home.agent.run("exec", "shop/db", "--", "ip", "address").output
        home.agent.gary("remove", "shop")
        assert "gary-" not in home.docker("network", "ls")
        compose(home, path, "up", "--detach", "--force-recreate")
        assert len(home.docker("exec", "shop-db-1", "cat", "/named/starts").split()) == 3


@pytest.mark.soak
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


def test_a_take_over_lets_a_program_write_its_empty_volumes_as_it_stops(hosts, nodes):
    """Docker gives an empty volume the owner that the image has there, whenever it creates a container."""
    line = "trap 'stat -c %u /tmp > /tmp/owner; exit' TERM; chown 65534 /tmp; sleep 9999 & wait"
    with hosts.own_directories() as project:
        home, db = nodes[0], service(command=["sh", "-c", line], volumes=["data:/tmp"])
        path = write(home, project, compose_file("cache", db=db))
        compose(home, path, "up", "--detach")
        owner = ("exec", "cache-db-1", "stat", "-c", "%u", "/tmp")
        hosts.eventually(lambda: home.docker(*owner).strip() == "65534", WITHIN_S, "the volume has its owner")
        done = home.agent.run("deploy", path, "--take-over")
        assert done.exit_code == 0, done.talk
        assert home.agent.run("exec", "cache/db", "--", "cat", "/tmp/owner").output == "65534\n"


@pytest.mark.soak
def test_a_redis_without_a_volume_keeps_its_keys_with_the_commands_in_the_refusal(hosts):
    with hosts.own_directories() as project:
        (home,) = hosts.start_agents(1)
        replace(images.REDIS, volumes=[]).give_to(home)
        redis = {"image": "redis:test", "pull_policy": "never"}
        path = write(home, project, shop(redis=redis))
        compose(home, path, "up", "--detach")
        store = ("exec", "shop-redis-1", "sh", "-c", "redis-cli set key kept || true")
        hosts.eventually(lambda: "OK" in home.docker(*store), WITHIN_S, "Redis answers")

        refused = home.agent.run("deploy", path, "--take-over")
        assert (refused.exit_code, under_compose(home)) == (REFUSED, ["redis"]), refused.talk
        stop, copy, volume = re.findall(r"(?<= )'(?:sudo )?(?:docker )?([^']*)'", refused.talk)[:3]
        home.docker(*stop.split())
        assert "shop-redis-1 has the data of Redis in /data" in home.agent.run("deploy", path, "--take-over").talk
        home.docker(*copy.replace(" ./", f" {project}/").split())
        compose(home, write(home, project, shop(redis={**redis, "volumes": [volume]})), "up", "--detach")

        done = home.agent.run("deploy", path, "--take-over")
        assert (done.exit_code, "outside the mounts" in done.talk) == (0, False), done.talk
        assert home.agent.run("exec", "shop/redis", "--", "redis-cli", "get", "key").output == "kept\n"


@pytest.mark.soak
def test_a_deploy_is_refused_while_a_swarm_stack_writes_its_volume_and_finds_it_afterwards(hosts):
    with hosts.own_directories() as project:
        first, home = hosts.start_agents(2)
        db = service(volumes=["data:/named"])
        del db["pull_policy"]
        path = write(home, project, {"version": "3.8", "services": {"db": db}, "volumes": {"data": {}}})
        home.docker("swarm", "init", "--advertise-addr", home.ip)
        try:
            home.docker("stack", "deploy", "--resolve-image", "never", "--compose-file", path, "shop")
            stack = "com.docker.stack.namespace"
            hosts.eventually(lambda: home.engine.containers(stack), WITHIN_S, "the stack runs")
            ours = write(first, project, shop(db=db))
            for flags in ((), ("--take-over",)):
                refused = first.agent.run("deploy", ours, *flags)
                assert (refused.exit_code, "docker stack rm shop" in " ".join(refused.talk.split())) == (REFUSED, True)
            home.docker("stack", "rm", "shop")
            hosts.eventually(lambda: not home.engine.containers(stack), WITHIN_S, "the stack has stopped")
        finally:
            home.docker("swarm", "leave", "--force")
        first.agent.gary("deploy", ours)
        assert len(starts(home, "db/1", "/named")) == 2
