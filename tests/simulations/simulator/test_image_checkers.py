"""Tests for scenarios with images, and that each image checker can fail."""

from __future__ import annotations

import pytest

from gary.core.images.io_requests import Fetch
from gary.spec import to_json
from gary.transfer.base import Image
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.images import ContentScope, Copies, ImageWait, SameImage
from simulations.cluster import Cluster
from simulations.content.image_builder import DeclaredImage, ImageBuilder
from simulations.content.images import PLATFORM, make_image
from simulations.operator_commands import CommandLog
from simulations.run import Run
from simulations.scenarios.library import Source, find
from simulations.scenarios.reader import ScenarioError
from tests.simulations.content import answer, source_of
from tests.simulations.support import app, settled

pytestmark = pytest.mark.long


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(4, 1)
    cluster.form()
    return cluster


def deploy(cluster: Cluster) -> None:
    commands = CommandLog(cluster, builder=ImageBuilder(cluster, [DeclaredImage("img")]))
    command = commands.give(cluster.hosts[0], "deploy", "shop", {"spec": to_json(app(3))})
    cluster.run(10.0)
    assert command.is_acknowledged


def test_applications_heal_and_are_updated_without_their_registry() -> None:
    result = Run(find("registry-loss").read()).run_to_completion()
    assert result.findings == []
    assert all(result.counters[name] for name in ("uploads", "transfers", "images_pulled", "registry_failed"))
    assert "images_lost" not in result.counters


@pytest.mark.parametrize("is_excused", [False, True])
def test_members_that_do_not_get_an_image_from_a_peer_are_detected(cluster: Cluster, is_excused: bool) -> None:
    image_wait = ImageWait()
    cluster.transfer_service.watch(lambda sender, host, id, blob: host.content_store.stored.clear())
    cluster.hosts[0].content_store.damages = is_excused
    deploy(cluster)
    for _ in range(90):
        cluster.run(1.0)
        image_wait.look(cluster)
    assert any(finding.said.endswith("for an image that n0 has") for finding in image_wait.findings) is not is_excused
    (violation,) = Copies().judge(cluster)
    assert violation.startswith("only 1 of the")


def test_replicas_that_run_different_images_for_one_tag_are_detected(cluster: Cluster) -> None:
    for version, host in enumerate(cluster.hosts, 2):
        cluster.transfer_service.give(host, "img", make_image("img", version=version))
    settled(cluster, app(3))
    assert ["differs from that of the other replicas" in violation for violation in SameImage().judge(cluster)] == [
        True,
        True,
    ]
    deploy(cluster)
    cluster.run(30.0)
    assert list(SameImage().judge(cluster)) == []
    for host in cluster.hosts:
        host.content_store.runs = dict.fromkeys(host.content_store.runs, "another")
    assert ["differs from the pinned one" in violation for violation in SameImage().judge(cluster)] == [True] * 3


def test_a_non_member_that_receives_and_stores_an_image_is_detected(cluster: Cluster) -> None:
    disk_log = DiskRecords()
    cluster.watch(disk_log)
    scope = ContentScope(cluster, disk_log)
    deploy(cluster)
    assert scope.findings == []
    (id,) = disk_log.hosts
    non_member = cluster.add()
    cluster.start(non_member)
    cluster.run(1.0)
    assert cluster.join(non_member, cluster.hosts[0]).error is None
    member = next(host for host in cluster.hosts if host.content_store.loaded)
    image = Image("img", make_image("img"), PLATFORM)
    assert answer(cluster, non_member, Fetch(id, image, (source_of(cluster, member, id, image),))) is None
    assert [finding.said.endswith("to n4, which is not a member") for finding in scope.findings] == [True]
    assert list(scope.judge(cluster)) == [f"n4 keeps an image or file of deployment {id[:6]} but is not a member"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[[images]]\norigin = "hub"', "not one of public, private, local"),
        ('[[images]]\nsize = "0B"', "at least one byte"),
        ("[[images]]\nplatforms = []", "must name at least one platform"),
        ('[[images]]\nplatforms = ["a b", 1]', "expected a platform"),
        ('[[images]]\nhosts = ["n99", 1]', "unknown host 'n99'"),
        ("[[images]]\n[[images]]", "duplicate image name"),
        ('[[hosts]]\narchitecture = ""', "expected a platform"),
        ('[[faults]]\nkind = "tag-moved"\nimage = "img"', "unknown image 'img'; available: none"),
    ],
)
def test_invalid_images_in_a_scenario_are_reported(text: str, message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        Source("my.toml", text).read()
