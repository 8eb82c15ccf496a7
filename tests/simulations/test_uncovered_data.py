"""Gary warns about data that neither a copy nor a backup would have."""

from __future__ import annotations

import pytest

from gary.compose import load
from gary.core.commands.uncovered_data import uncovered_data_warnings
from gary.core.deployments.containers.outside_writes import INTERVAL_S
from gary.core.deployments.documents.state import State
from tests.simulations.test_data_coverage import DeclaredImage, Shop

REPLICATE = "x-gary: {replicate: {every: 1h}}"
BACKUP = "x-gary: {backup: {repository: /backups, secret: key}}\nsecrets: {key: {external: true}}"


def shop(db, top=""):
    return load(None, {}, text=f"name: shop\nservices: {{db: {{image: db, {db}}}}}\nvolumes: {{data: }}\n{top}")


@pytest.mark.parametrize(
    ("db", "top", "declared", "expected"),
    [
        (REPLICATE, "", [], "loses ALL that it writes;"),
        (REPLICATE, "", None, "unless its image declares a volume"),
        (REPLICATE, "", ["/data"], ""),
        (f"{REPLICATE}, tmpfs: /data", "", ["/data"], "loses ALL"),
        (f"{REPLICATE}, volumes: [/data]", "", [], ""),
        (f"{REPLICATE}, volumes: ['data:/data']", "", [], ""),
        (f"{REPLICATE}, volumes: ['/etc/letsencrypt:/data']", "", [], ""),
        ("", REPLICATE, [], "replicate covers no data;"),
        ("", REPLICATE, ["/data"], ""),
        ("volumes: ['data:/data']", REPLICATE, [], ""),
        ("", BACKUP, [], "the backups will contain no data;"),
        ("", BACKUP, None, "unless an image declares a volume"),
        ("", BACKUP, ["/data"], ""),
        ("volumes: ['data:/data']", BACKUP, [], ""),
        ("volumes: ['data:/data'], deploy: {mode: global}", BACKUP, [], "no data;"),
    ],
)
def test_the_plan_warns_if_there_is_no_data_to_cover(db, top, declared, expected):
    warnings = uncovered_data_warnings(State(), shop(db, top), {} if declared is None else {"db": declared})
    assert [expected in warning for warning in warnings] == [True] * bool(expected)


@pytest.mark.long
def test_a_running_container_shows_that_its_image_declares_a_volume():
    it, image = Shop(1), DeclaredImage("db", "public", volumes=("/data",))
    it.up(shop(REPLICATE), image)
    assert "no data mount" not in str(it.up(shop(REPLICATE), image)["warnings"])


@pytest.mark.long
def test_repeated_writes_outside_the_mounts_are_a_warning_until_a_label_dismisses_them():
    it = Shop(1)
    cluster, (host,) = it.cluster, it.cluster.hosts
    assert "db has replicate but no data mount" in str(it.up(shop(REPLICATE))["warnings"])

    def reported_after(seconds):
        cluster.run(seconds)
        status = it.ask("status")
        assert status["state"] == "whole"
        return [each["fix"] for each in status["other_problems"] if each["code"] == "writes_outside_mounts"]

    host.outside_writes, containers = ("/srv/files/a",), host.engine.living(cluster.clock.now)
    assert reported_after(1.5 * INTERVAL_S) == []
    host.outside_writes = ("/srv/files/b\udcff",)
    (fix,) = reported_after(INTERVAL_S)
    assert "'gary.ignore-writes: /srv/files'" in fix
    cluster.restart(host)
    assert reported_after(20.0) == [fix]
    it.up(shop(f"{REPLICATE}, deploy: {{labels: {{gary.ignore-writes: /srv/files}}}}"))
    assert (reported_after(1.0), host.engine.living(cluster.clock.now)) == ([], containers)
