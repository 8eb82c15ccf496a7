"""``gary deploy --service`` through the CLI: it deploys what ``docker compose up SERVICE`` does, and nothing else."""

from __future__ import annotations

import contextlib
import os
from hashlib import sha256
from unittest.mock import patch

import pytest
import yaml

from gary.runtime.memory import Behaviour
from gary.spec import Origin, Pin, Service, Spec, Variant, to_json
from simulations.cluster import Cluster
from tests.gary.agent_double import AgentDouble
from tests.simulations.replication.test_replication_commands import Console
from tests.simulations.support import cluster_of, is_whole, settled, soak

pytestmark = pytest.mark.long

FILE = """\
name: shop
secrets: {password: {content: one}}
services:
  db: {image: "db:1", volumes: ["data:/data"], secrets: [password]}
  web:
    image: web:1
    depends_on: {db: {condition: service_started, restart: true}}
    volumes: ["./conf:/conf:ro"]
  worker: {image: "worker:1", secrets: [password], volumes: ["./files:/files"]}
  tools: {image: "tools:1", profiles: [tools]}
volumes: {data: }
"""
SHOP = {"app": "shop"}


class Project(Console):
    def __init__(self, directory):
        self.cluster = Cluster(3, 1, has_private_networks=True)
        self.cluster.form()
        for image in (f"{name}:{tag}" for name in ("db", "web", "worker", "tools") for tag in (1, 2)):
            self.push(image)
        self.at, self.directory, self.file = self.cluster.hosts[0], directory, yaml.safe_load(FILE)
        self.services, self.while_waiting = self.file["services"], []
        for name in ("conf", "files"):
            (directory / name).mkdir()
            (directory / name / "a").write_text("one")

    def push(self, image, build=""):
        digest = f"sha256:{sha256((image + build).encode()).hexdigest()}"
        self.cluster.registry.push(image, Pin(Origin.PUBLIC, (Variant("linux/amd64", digest, 1000),), digest))

    async def call(self, op, args):
        if op == "status":
            if self.while_waiting:
                self.while_waiting.pop()()
            self.cluster.run(2.0)
        return await super().call(op, args)

    def deploy(self, flags="", exit_code=0):
        (self.directory / "compose.yaml").write_text(yaml.safe_dump(self.file))
        return self.run(f"deploy {flags}", exit_code)

    def containers(self):
        rows = self.cluster.answer(self.at, "status", SHOP)["slots"]
        assert all(row["container"] for row in rows)
        return {row["slot"]: (row["container"], row["restarts"]) for row in rows}

    def changed_by(self, flags):
        """Deploy, and return the slots that have got or lost a container."""
        before = self.containers()
        self.deploy(flags)
        self.cluster.run(10.0)
        after = self.containers()
        return sorted(slot for slot in {*before, *after} if before.get(slot) != after.get(slot))

    def images(self):
        return {row["name"]: row["image"] for row in self.cluster.answer(self.at, "status", SHOP)["services"]}

    def fails(self, image):
        for host in self.cluster.hosts:
            host.engine.behave(image, Behaviour(ends_after_s=0.1, exit_code=1))


@pytest.fixture
def it(tmp_path):
    project = Project(tmp_path)
    settings = {"PATH": "", "GARY_OPERATOR_KEY": str(tmp_path / "key"), "HOME": str(tmp_path)}
    with (
        contextlib.chdir(tmp_path),
        patch.dict(os.environ, settings),
        AgentDouble(tmp_path / "agent.sock", project) as project.agent,
    ):
        yield project


def test_a_first_deploy_starts_the_service_and_its_dependencies_and_later_ones_add_the_rest(it):
    assert "shop/db, shop/web: whole, 2 healthy" in it.deploy("--service web")
    assert sorted(it.images()) == ["db", "web"]
    assert it.changed_by("--service tools") == ["tools/1"]
    assert it.changed_by("--service worker") == ["worker/1"]
    assert "nothing to change" in it.deploy("--profile tools")
    assert "available services: db, tools, web, worker" in it.deploy("--service cache", 2)
    assert "gary deploy --service db" in it.deploy("db", 2)


def test_other_services_keep_their_containers_whatever_the_file_says_and_a_rollback_undoes_only_this(it):
    it.file["x-gary"] = {"replicate": True}
    it.deploy()
    it.run("scale shop web=2")
    it.run("stop shop/worker")
    it.services["db"]["image"], it.services["web"]["image"] = "db:2", "missing"
    it.services["web"]["secrets"] = ["lost"]
    it.file["secrets"] = {"password": {"content": "two"}, "lost": {"file": "lost"}}
    del it.services["worker"]
    assert it.changed_by("--service db") == ["db/1"]
    assert it.images() == {"db": "db:2", "web": "web:1", "worker": "worker:1"}
    assert it.json("history shop")["generations"][0]["action"] == "deploy --service"

    started = it.cluster.started()
    it.run("rollback shop --yes")
    assert it.images() == {"db": "db:1", "web": "web:1", "worker": "worker:1"}
    assert sorted(it.cluster.running()) == ["db/1", "web/1", "web/2"]
    assert len(started.items() & it.cluster.started().items()) == 2


def test_no_deps_leaves_a_changed_dependency_and_a_moved_tag_alone(it):
    it.deploy()
    it.services["db"]["environment"] = {"NEW": "1"}
    it.push("worker:1", "again")
    assert "nothing to change" in it.deploy("--service web --no-deps")
    (it.directory / "conf" / "a").write_text("two")
    assert it.changed_by("--service web --no-deps") == ["web/1"]
    assert it.changed_by("--service web") == ["db/1", "web/1"]


@pytest.mark.parametrize("mode", ["ro", soak("rw")])
def test_a_service_from_another_checkout_gets_the_directory_that_another_one_writes(it, mode):
    it.deploy()
    it.directory = it.directory / "other"
    (it.directory / "files").mkdir(parents=True)
    (it.directory / "files" / "a").write_text("one")
    it.services["tools"]["volumes"] = [f"./files:/files:{mode}"]
    assert it.changed_by("other/compose.yaml --service tools") == ["tools/1"]
    (deployment,) = it.at.agent.deployments.values()
    (own,), (other,) = (deployment.state.services[name].mounts for name in ("tools", "worker"))
    assert (own.source, own.payload is None) == (other.source, mode == "ro")


def test_a_change_that_needs_another_service_is_refused_and_names_it(it):
    it.services["web"] |= {"volumes": ["./files:/files"], "ports": [{"target": 1, "published": 80, "mode": "ingress"}]}
    it.deploy()
    (it.directory / "files" / "a").write_text("two")
    assert "add --service web, or deploy the whole" in it.deploy("--service worker", 5)
    it.services["db"]["ports"] = it.services["web"].pop("ports")
    assert "web has the port 80/tcp" in it.deploy("--service db", 5)
    del it.services["db"]["ports"]
    it.file["networks"] = {"default": {"internal": True}}
    assert "also change the network default of db" in it.deploy("--service tools", 5)
    assert len(it.json("history shop")["generations"]) == 1


def test_the_command_reports_only_on_its_own_services(it):
    it.deploy()
    it.fails("worker:2")
    it.services["worker"]["image"], it.services["db"]["image"] = "worker:2", "db:2"
    assert "the update of worker has failed" in it.deploy("--service worker", 1)
    assert "shop/db: whole, 1 healthy" in it.deploy("--service db")
    assert not is_whole(it.cluster, it.at)


@pytest.mark.parametrize(("other", "exit_code"), [("tools", 0), soak("db", 1)])
def test_a_deploy_goes_on_waiting_unless_somebody_else_deploys_the_same_service(it, other, exit_code):
    it.deploy()
    it.services["db"]["image"] = "db:2"
    request = {"spec": to_json(Spec("shop", (Service(other, "tools:2"),))), "services": [other]}
    it.while_waiting.append(lambda: it.cluster.answer(it.at, "deploy", request))
    assert ("was replaced by a later change" in it.deploy("--service db", exit_code)) == bool(exit_code)
    assert it.images().items() >= {"db": "db:2", other: "tools:2"}.items()


def shop(**images):
    return Spec("shop", tuple(Service(name, image) for name, image in sorted(images.items())))


def images_at(cluster, host):
    return {row["name"]: row["image"] for row in cluster.answer(host, "status", SHOP)["services"]}


def test_a_host_that_has_missed_a_deploy_does_not_take_it_back():
    cluster = settled(cluster_of(3, 1), shop(db="db:1", web="web:1"))
    first, *others = cluster.hosts
    cluster.partition([first], others)
    cluster.run(20.0)
    cluster.answer(others[0], "deploy", {"spec": to_json(shop(db="db:2", web="web:1"))})
    cluster.run(5.0)
    cluster.command(first, "deploy", {"spec": to_json(shop(web="web:2")), "services": ["web"]})
    assert images_at(cluster, first) == {"db": "db:1", "web": "web:2"}
    cluster.heal()
    cluster.run(40.0)
    assert images_at(cluster, first)["db"] == "db:2"
