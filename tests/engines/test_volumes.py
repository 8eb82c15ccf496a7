"""Tests that a slot keeps its volumes when its containers are replaced."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.engines.applications import application
from tests.engines.hosts import Cluster, Host
from tests.engines.releases import PRESENT, released

pytestmark = pytest.mark.engine

REPLACED_WITHIN_S = 30.0


def test_a_slot_keeps_its_anonymous_volume_after_an_update_a_failed_check_a_power_loss_and_a_stop(
    hosts: Cluster,
) -> None:
    [host] = hosts.start_agents(1)
    hosts.deploy(host, diary(version=1))
    book = directory(host, "/diary")
    assert written(book) == "1"

    hosts.deploy(host, diary(version=2))
    assert written(book) == "1 2"

    (book / "sick").touch()
    hosts.eventually(lambda: written(book) == "1 2 2", REPLACED_WITHIN_S, "the unhealthy container is replaced")

    host.power_off()
    host.power_on()
    host.agent.start()
    hosts.eventually(lambda: written(book) == "1 2 2 2", REPLACED_WITHIN_S, "the volume is reused after a reboot")

    host.agent.gary("stop", "shop")
    assert "has the data of replica shop/web/1" in host.agent.run("volumes", "--remove", book.parent.name).talk
    host.agent.gary("start", "shop")

    host.agent.gary("remove", "shop")
    hosts.eventually(lambda: hosts.count([host]) == 0, REPLACED_WITHIN_S, "the application is removed")
    assert written(book) == "1 2 2 2 2"


@pytest.mark.soak
def test_a_service_deployed_by_gary_0_1_keeps_its_volumes_when_this_version_updates_it(hosts: Cluster) -> None:
    [host] = hosts.start_agents(1, release=released("0.1.0"))
    hosts.deploy(host, diary(version=1))
    volumes, book = host.engine.volumes(), directory(host, "/diary")
    assert "shop_letters" in volumes

    host.agent.stop()
    host.agent.start(release=PRESENT)
    hosts.deploy(host, diary(version=2))

    assert set(host.engine.volumes()) == {*volumes, f"gary.adopted.{book.parent.name}"}
    assert directory(host, "/diary") == book
    assert written(book) == "1 2"


def test_a_service_waits_for_its_external_volume_and_reports_it(hosts: Cluster) -> None:
    [host] = hosts.start_agents(1)
    file = diary(version=1)
    file["volumes"]["letters"] = {"external": True, "name": "ledger"}
    hosts.deploy(host, file, "--detach")

    def reason() -> str:
        (slot,) = host.agent.ask("/v1/deployments/shop")["slots"]
        return str(slot["reason"])

    why = "the external volume 'ledger' is not on this host; create it with its data"
    hosts.eventually(lambda: why in reason(), REPLACED_WITHIN_S, "the status names the missing volume")
    assert host.engine.volumes() == []
    host.engine.ask("POST", "/volumes/create", {"Name": "ledger"})
    hosts.eventually_each_once(["web/1"], REPLACED_WITHIN_S, "the service runs", on=[host])
    assert directory(host, "/letters").parent.name == "ledger"


def diary(*, version: int) -> dict[str, Any]:
    """Return a service that logs its version to an anonymous volume at each start. A file there makes it unhealthy."""
    line = "rm -f /diary/sick; echo $$VERSION >> /diary/days; exec sleep 1000000"
    file = application(1, command=("sh", "-c", line), environment={"VERSION": str(version)})
    file["volumes"] = {"letters": {}}
    file["services"]["web"] |= {
        "volumes": ["/diary", "letters:/letters"],
        "healthcheck": {"test": "test ! -e /diary/sick", "interval": "0.2s", "retries": 3},
    }
    return file


def directory(host: Host, target: str) -> Path:
    """Return the host directory that the host's only container mounts at ``target``."""
    [container] = host.running()
    mounts = host.engine.ask("GET", f"/containers/{container.id}/json")["Mounts"]
    return Path(next(mount["Source"] for mount in mounts if mount["Destination"] == target))


def written(book: Path) -> str:
    return " ".join((book / "days").read_text().split())
