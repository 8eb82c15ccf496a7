"""``gary history``, ``gary rollback``, ``gary stop`` and ``gary start`` in a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.generations import history
from gary.core.deployments.generations.history import HISTORY_MAX, PLACEHOLDERS_KEPT
from gary.core.images.artifacts import retained
from gary.model.image_pins import Origin, Pin, Variant
from gary.spec import File, Mode, Partition, Payload
from gary.spec.files import FileKind
from tests.simulations.replicated import database, live_data
from tests.simulations.replication.test_replication import with_copies
from tests.simulations.support import app, cluster_of

pytestmark = pytest.mark.long


class Shop:
    def __init__(self, **settings):
        self.cluster = cluster_of(3, 1, **settings)
        self.host = self.cluster.hosts[0]

    def deploy(self, version, replicas=3, **service):
        reply = self.cluster.deploy(self.host, app(replicas, image=f"registry.example/app:{version}", **service))
        assert reply.error is None, reply.error
        self.cluster.run(20.0)

    def run(self, operation, **arguments):
        answer = self.cluster.answer(self.host, operation, {"app": "shop", **arguments})
        self.cluster.run(20.0)
        return answer

    def refusal(self, operation, **arguments):
        return str(self.cluster.command(self.host, operation, {"app": "shop", **arguments}).error)

    def history(self):
        return self.cluster.answer(self.host, "history", {"app": "shop"})["generations"]

    def versions(self):
        now = self.cluster.clock.now
        requests = (host.data.requests[id] for host in self.cluster.live() for id in host.engine.living(now))
        return [int(request.service.image.rpartition(":")[2]) for request in requests]

    @property
    def deployment(self):
        (deployment,) = self.host.agent.deployments.values()
        return deployment


@pytest.fixture
def shop():
    return Shop()


def test_the_history_says_who_changed_what_and_how_it_went(shop):
    shop.deploy(1)
    shop.deploy(2)
    shop.run("scale", services={"web": 2})
    rows = shop.history()
    assert [(row["generation"], row["action"], row["host"], row["outcome"]) for row in rows] == [
        (3, "scale", "n0", "succeeded"),
        (2, "deploy", "n0", "succeeded"),
        (1, "deploy", "n0", "succeeded"),
    ]
    assert "app:2" in rows[1]["changes"][0]["detail"]
    assert 20 <= rows[0]["at"] - rows[1]["at"] <= 22


def test_a_rollback_passes_over_scaling_and_restarts_and_can_be_undone(shop):
    shop.deploy(1)
    shop.deploy(2)
    shop.run("restart")
    shop.run("scale", services={"web": 4})
    assert (shop.run("rollback")["to_generation"], shop.versions()) == (1, [1] * 3)
    assert (shop.run("rollback")["to_generation"], shop.versions()) == (4, [2] * 4)


def test_a_rollback_is_refused_if_there_is_no_target_or_the_application_has_changed(shop):
    shop.deploy(1)
    assert "no earlier release" in shop.refusal("rollback")
    assert "no such generation" in shop.refusal("rollback", generation=2)
    shop.deploy(2)
    plan = shop.run("rollback", dry_run=True)
    shop.deploy(3)
    assert "has just been changed" in shop.refusal("rollback", generation=1, expected=plan["from_stamp"])
    assert shop.versions() == [3] * 3


def test_a_rollback_names_the_secrets_that_get_an_old_value(shop):
    def files(password):
        values = {"password": password, "unchanged": b"same"}
        return tuple(File(FileKind.SECRET, k, f"/run/secrets/{k}", payload=Payload.of(v)) for k, v in values.items())

    shop.deploy(1, files=files(b"leaked"))
    shop.deploy(1, files=files(b"new"))
    assert shop.run("rollback", dry_run=True)["old_secrets"] == ["password"]


def test_a_grant_for_a_secret_is_not_described_as_a_new_value():
    file = File(FileKind.SECRET, "token", "/run/secrets/token", payload=Payload.of(b"1"), external="token", origin="a")
    old, granted, changed = (
        app(1, files=(each,)) for each in (file, replace(file, origin="b"), replace(file, payload=Payload.of(b"2")))
    )
    details = [history.summary(old, new)[0][2] for new in (granted, changed)]
    assert details == ["access to a secret changed, but not its value", "secrets ~token"]


def test_compaction_keeps_three_versions_and_a_bounded_history(shop):
    for version in range(1, HISTORY_MAX + 4):
        shop.deploy(version, 1)
    before = shop.deployment.document
    after = Document(shop.host.agent.here.blank_document().replica, before.node)
    after.commit_all(facts_to_copy(before, after))
    assert len(after.state.history) == HISTORY_MAX
    assert sorted(map(after.state.number, after.state.specs)) == [20, 21, 22, 23]


def test_old_generations_are_dropped_and_the_others_keep_their_numbers():
    shop = Shop(changes_per_epoch=40)
    shop.deploy(1, 1)
    shop.deploy(2, 1)
    last = 2 + 3 * PLACEHOLDERS_KEPT
    for number in range(3, last + 1):
        shop.cluster.answer(shop.host, "scale", {"app": "shop", "services": {"web": 1 + number % 2}})
        shop.cluster.run(2.0)
        assert shop.deployment.state.number(shop.deployment.state.effective) == number
    for host in shop.cluster.hosts:
        assert shop.cluster.answer(host, "status", {"app": "shop"})["generation"] == last
    assert len(shop.deployment.state.superseded) <= 2 * PLACEHOLDERS_KEPT
    assert [row["generation"] for row in shop.history()] == list(range(last, last - HISTORY_MAX, -1))
    assert "no longer kept" in shop.refusal("rollback", generation=5)
    assert "no such generation" in shop.refusal("rollback", generation=last + 1)
    assert shop.run("rollback", generation=last - 1)["to_generation"] == last - 1


def test_the_images_of_three_earlier_versions_are_kept(shop):
    for version in range(1, 6):
        shop.deploy(version, 0, pin=Pin(Origin.LOCAL, variants=(Variant("linux/amd64", f"sha256:{version:064}"),)))
    assert [artifact.name[-1] for artifact in retained(shop.deployment.state)] == ["5", "4", "3", "2"]


@pytest.mark.parametrize("jump_s", [-86_400.0, 3_600.0])
def test_a_rollback_in_a_partition_with_a_wrong_clock_reaches_all_hosts(shop, jump_s):
    shop.deploy(1)
    shop.deploy(2)
    shop.cluster.partition([shop.host], shop.cluster.hosts[1:])
    shop.cluster.run(20.0)
    shop.host.wall_skew_s += jump_s
    shop.run("rollback")
    shop.host.wall_skew_s -= jump_s
    shop.cluster.heal()
    shop.cluster.run(90.0)
    assert shop.versions() == [1] * 3
    shop.host = shop.cluster.hosts[1]
    assert next((row["action"], row["host"]) for row in shop.history()) == ("rollback", "n0")


@pytest.mark.parametrize(("mode", "replicas", "count"), [(Mode.REPLICATED, 5, 5), (Mode.GLOBAL, 1, 3)])
def test_a_service_starts_with_the_replicas_that_it_had(shop, mode, replicas, count):
    shop.deploy(1, replicas, mode=mode)
    spec = shop.deployment.state.spec
    assert [change["detail"] for change in shop.run("stop")["changes"]] == ["stop"]
    assert shop.versions() == []
    shop.run("stop")
    shop.run("start", services=["web"])
    assert (shop.versions(), shop.deployment.state.spec) == ([1] * count, spec)


def test_a_stopped_service_stays_stopped_through_a_rollback(shop):
    shop.deploy(1)
    shop.deploy(2)
    shop.run("stop")
    shop.run("rollback")
    assert shop.versions() == []
    shop.run("start")
    assert shop.versions() == [1] * 3


def test_a_rollback_turns_replication_on_again_with_the_current_data():
    world, home = with_copies(partition=Partition.HOLD)
    world.deploy(database(Partition.HOLD, None))
    world.cluster.run(20.0)
    for operation in ("rollback", "stop", "start"):
        world.cluster.answer(home, operation, {"app": "shop"})
        world.cluster.run(20.0)
    assert (world.serving(), len(live_data(home)), world.safely.violations) == ([home], 4, [])
