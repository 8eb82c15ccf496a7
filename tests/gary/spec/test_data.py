"""Tests of which services are bound to the host that has their data, and which must run on the same host."""

from __future__ import annotations

from typing import Any

import pytest

from gary.spec import Mode, Mount, MountType, Partition, Service, Spec, has_home, sources
from gary.spec.ties import sharing

VOLUME = Mount(MountType.VOLUME, "data", "/data")


def bind(path: str, *, read_only: bool = False) -> Mount:
    return Mount(MountType.BIND, path, "/x", read_only)


def service(name: str, *mounts: Mount, **fields: Any) -> Service:
    return Service(name, **{"mounts": mounts, "partition": Partition.HOLD, **fields})


@pytest.mark.parametrize(
    ("mount", "is_data"),
    [
        (VOLUME, True),
        (Mount(MountType.VOLUME, "", "/cache"), False),
        (Mount(MountType.TMPFS, "", "/tmp"), False),
        (bind("/srv/shop/data"), True),
        (bind("/etcetera"), True),
        (bind("/data/run/x"), True),
        (bind("/etc/localtime"), False),
        (bind("/proc"), False),
        (bind("/"), False),
        (bind("/var/run/docker.sock"), False),
        (bind("/srv/app/php.sock"), False),
    ],
    ids=str,
)
def test_named_volumes_and_non_system_bind_mounts_count_as_data(mount: Mount, is_data: bool) -> None:
    assert has_home(service("db", mount)) is is_data


@pytest.mark.parametrize(
    "fields",
    [
        {"partition": Partition.HEAL},
        {"mode": Mode.GLOBAL},
        {"same_everywhere": ("data",)},
        {"mounts": (Mount(MountType.VOLUME, "data", "/data", read_only=True),)},
    ],
    ids=["a cache", "one on every host", "network storage", "only read"],
)
def test_a_service_with_volumes_can_still_have_no_home_node(fields: dict[str, Any]) -> None:
    assert has_home(service("db", VOLUME))
    assert not has_home(service("db", VOLUME, **fields))


def test_an_external_volume_is_identified_by_its_engine_name() -> None:
    assert sources(service("db", Mount(MountType.VOLUME, "data", "/data", external_name="old"))) == ("old",)


def test_services_that_share_a_written_volume_run_on_the_same_host() -> None:
    reads = Mount(MountType.VOLUME, "data", "/data", read_only=True)
    logs, other = Mount(MountType.VOLUME, "logs", "/logs"), Mount(MountType.VOLUME, "other", "/other")
    services = (
        service("alone", other),
        service("backup", reads, partition=Partition.HEAL),
        service("db", VOLUME, logs),
        service("shipper", logs),
        service("web"),
    )
    together = frozenset({"backup", "db", "shipper"})
    assert sharing(Spec("shop", services)) == dict.fromkeys(together, together)


def test_read_only_or_same_everywhere_volumes_do_not_tie_services_together() -> None:
    reads = Mount(MountType.VOLUME, "data", "/data", read_only=True)
    assert sharing(Spec("shop", (service("a", reads), service("b", reads)))) == {}
    everywhere = {"same_everywhere": ("data",)}
    assert sharing(Spec("shop", (service("a", VOLUME, **everywhere), service("b", VOLUME, **everywhere)))) == {}


def test_replicas_run_on_the_same_host_only_with_share_data() -> None:
    assert sharing(Spec("shop", (service("db", VOLUME, replicas=3),))) == {}
    assert sharing(Spec("shop", (service("db", VOLUME, replicas=3, share_data=True),))) == {"db": frozenset({"db"})}
