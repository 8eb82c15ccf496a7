"""Tests choosing a container's volumes and finding the owners of existing volumes, without an engine."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.base import Labels, StartRequest, Volume, VolumeLabels
from gary.runtime.docker import container_config
from gary.runtime.docker import volumes as docker_volumes
from gary.runtime.errors import VolumeMissing
from gary.spec import Mount, MountType, Service
from tests.gary.runtime.docker.test_container_config import JSON

LABELS = Labels("d", "web/1", "1", "a", "n")
ANONYMOUS = Mount(MountType.VOLUME, "", "/data")
NAMES = {letter: letter * 64 for letter in "abcdef"}
"""Names like those that an engine generates for anonymous volumes."""


def request(*mounts: Mount) -> StartRequest:
    return StartRequest("web", "shop", LABELS, Service("web", image="i", mounts=mounts), "1")


def volume(letter: str, *, created_at: str = "", labels: Labels | None = None) -> dict[str, Any]:
    """Return the list entry of a volume mounted at /data."""
    engine_labels = (
        {} if labels is None else {**container_config.engine_labels("", labels), docker_volumes.LABEL_TARGET: "/data"}
    )
    return {"Name": NAMES[letter], "CreatedAt": created_at, "Labels": engine_labels or None}


def container(state: str, letter: str, *, name: str = "web") -> dict[str, Any]:
    """Return the list entry of a container of the slot that mounts this volume at /data."""
    mount = {"Type": "volume", "Name": NAMES[letter], "Destination": "/data", "RW": True}
    labels = container_config.engine_labels("web", LABELS)
    return {"Id": letter, "Names": [f"/{name}"], "Labels": labels, "State": state, "Mounts": [mount]}


def chosen(volumes: list[dict[str, Any]], containers: list[dict[str, Any]], left: dict[str, str]) -> str:
    """Return the letter of the volume that the slot's next container gets, or ``new``."""
    plan = docker_volumes.plan_volumes(request(ANONYMOUS), [ANONYMOUS], volumes, containers, left, lambda: "new")
    (mount,) = plan.mounts
    assert [body["Name"] for body in plan.missing] == (["new"] if mount.external_name == "new" else [])
    return mount.external_name[:1] if mount.external_name != "new" else "new"


def test_the_volume_of_the_last_container_that_ran_comes_before_any_other() -> None:
    volumes = [
        volume("a"),
        volume("b", created_at="2026-01-01T00:00:00Z", labels=LABELS),
        volume("c", created_at="2026-01-02T00:00:00Z", labels=LABELS),
        volume("d"),
        volume("e"),
        volume("f"),
    ]
    created, exited, running = container("created", "a"), container("exited", "e"), container("running", "f")
    left = {"/data": NAMES["d"]}
    assert chosen(volumes, [created, running, exited], left) == "f"
    assert chosen(volumes, [created, exited], left) == "e"
    assert chosen(volumes, [created], left) == "d"
    assert chosen(volumes, [created], {}) == "c"
    assert chosen(volumes[:2], [created], {}) == "b"
    assert chosen(volumes[:1], [created], {}) == "a"
    assert chosen(volumes[:1], [], {}) == "new"


def test_a_removed_volume_is_not_recreated() -> None:
    assert chosen([], [], {"/data": NAMES["a"]}) == "new"


def test_the_volume_of_a_renamed_container_is_not_reused() -> None:
    volumes = [volume("a", labels=LABELS)]
    assert chosen(volumes, [container("running", "a", name="kept")], {"/data": NAMES["a"]}) == "new"


@pytest.mark.parametrize("other", [Labels("x", "web/1", "1", "a", "n"), Labels("d", "web/2", "1", "a", "n")])
def test_another_slots_volume_is_left_alone(other: Labels) -> None:
    assert chosen([volume("a", labels=other)], [], {}) == "new"


def test_image_volumes_are_mounted_unless_the_service_mounts_the_same_target() -> None:
    image: dict[str, Any] = {"Config": {"Volumes": {"/data/": {}, "/logs": {}, "relative": {}}}}
    assert docker_volumes.with_image_volumes([ANONYMOUS], image) == (ANONYMOUS, Mount(MountType.VOLUME, "", "/logs"))
    assert docker_volumes.with_image_volumes([ANONYMOUS], {"Config": None}) == (ANONYMOUS,)


def test_a_named_volume_keeps_its_name_and_is_created_once() -> None:
    twice = [Mount(MountType.VOLUME, "data", "/a"), Mount(MountType.VOLUME, "data", "/b")]
    plan = docker_volumes.plan_volumes(request(), twice, [], [], {}, lambda: "new")
    assert [mount.external_name for mount in plan.mounts] == ["shop_data", "shop_data"]
    (missing,) = plan.missing
    assert missing["Name"] == "shop_data"
    assert missing["Labels"] == {
        "gary.deployment": "d",
        "gary.slot": "web/1",
        "gary.node": "n",
        "gary.application": "shop",
        "gary.target": "/a",
    }
    present = [{"Name": "shop_data", "Labels": None}]
    assert docker_volumes.plan_volumes(request(), twice, present, [], {}, lambda: "new").missing == ()


def test_a_missing_external_volume_is_reported_with_a_fix() -> None:
    external = Mount(MountType.VOLUME, "", "/data", external_name="ledger")
    with pytest.raises(VolumeMissing, match=r"external volume 'ledger' is not on this host; create it with its data"):
        docker_volumes.plan_volumes(request(), [ANONYMOUS, external], [], [], {}, lambda: "new")


@pytest.mark.parametrize(
    ("listed", "seen"),
    [
        ({"Name": "shop_data", "Labels": None}, Volume("shop_data", application="shop")),
        ({"Name": "shop_data", "Labels": {"com.docker.compose.project": "shop"}}, Volume("shop_data")),
        ({"Name": "data", "Labels": {}}, Volume("data")),
        (volume("a"), Volume(NAMES["a"], is_anonymous=True)),
    ],
)
def test_a_volume_without_garys_labels_is_known_by_its_name(listed: dict[str, Any], seen: Volume) -> None:
    assert docker_volumes.parse_volumes([listed], [], {}) == (seen,)


def test_a_volume_without_labels_belongs_to_its_container() -> None:
    (seen,) = docker_volumes.parse_volumes([volume("a")], [container("exited", "a")], {NAMES["a"]: 5})
    owner = VolumeLabels("d", "web/1", "n")
    assert seen == Volume(NAMES["a"], owner, "", "/data", is_anonymous=True, in_use=True, size_bytes=5)


def test_a_size_that_the_engine_does_not_know_is_none() -> None:
    usage = {
        "Volumes": [{"Name": "a", "UsageData": {"Size": -1}}, {"Name": "b"}, {"Name": "c", "UsageData": {"Size": 0}}]
    }
    assert docker_volumes.sizes_of(usage) == {"c": 0}


@given(st.dictionaries(st.sampled_from(["Name", "Labels", "Mounts", "Names", "State", "Config", "Volumes"]), JSON))
def test_any_engine_response_is_parsed_or_malformed(response: dict[str, Any]) -> None:
    listed, present = {**volume("a"), **response}, {**container("running", "a"), **response}
    for read in (
        lambda: docker_volumes.parse_volumes([listed], [present], {}),
        lambda: docker_volumes.plan_volumes(request(), [ANONYMOUS], [listed], [present], {}, lambda: "new"),
        lambda: docker_volumes.with_image_volumes([ANONYMOUS], response),
        lambda: docker_volumes.sizes_of(response),
    ):
        try:
            read()
        except container_config.MALFORMED:
            continue
