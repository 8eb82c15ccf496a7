"""Gary refuses or reports data that neither a copy nor a backup would have."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from gary.compose import load
from gary.core.commands.images.uncovered_data import check_replicated_data, uncovered_data_warnings
from gary.core.deployments.containers.outside_writes import INTERVAL_S
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError
from tests.simulations.replication.test_data_coverage import DeclaredImage, Shop

REPLICATE = "x-gary: {replicate: {every: 1h}}"
BACKUP = "x-gary: {backup: {repository: /backups, secret: key}}\nsecrets: {key: {external: true}}"


def shop(db, top=""):
    return load(None, {}, text=f"name: shop\nservices: {{db: {{image: db, {db}}}}}\nvolumes: {{data: }}\n{top}")


@pytest.mark.parametrize(
    ("db", "top", "declared", "expected"),
    [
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


@pytest.mark.parametrize(
    ("more", "declared", "expected"),
    [
        ("", [], "it has no volume"),
        ("", None, "no host can tell"),
        ("", ["/data"], ""),
        ("tmpfs: /data", ["/data"], "it has no volume"),
        ("volumes: ['/var/run/docker.sock:/docker.sock']", [], "it has no volume"),
        ("volumes: ['/srv/settings:/settings:ro']", [], "it has no volume"),
        ("volumes: [/data]", [], ""),
        ("volumes: ['data:/data']", [], ""),
        ("volumes: ['/etc/letsencrypt:/data']", [], ""),
    ],
)
def test_only_a_service_with_data_may_have_its_own_replicate(more, declared, expected):
    known = {} if declared is None else {"db": declared}
    with pytest.raises(CommandError, match=expected) if expected else nullcontext():
        check_replicated_data(State(), shop(f"{REPLICATE}, {more}"), known, is_dry_run=False)


@pytest.mark.long
def test_a_deploy_looks_for_volumes_in_the_image_of_a_replicated_service():
    it = Shop(1)
    with pytest.raises(CommandError, match="cannot replicate db: it has no volume"):
        it.up(shop(REPLICATE), DeclaredImage("db", "public"))
    assert not it.ask("ps")["deployments"]
    it, image = Shop(1), DeclaredImage("db", "public", volumes=("/data",))
    assert [it.up(shop(REPLICATE), image)["generation"] for _ in range(2)] == [1, 1]


@pytest.mark.long
def test_repeated_writes_outside_the_mounts_are_a_warning_until_a_label_dismisses_them():
    it = Shop(1)
    cluster, (host,) = it.cluster, it.cluster.hosts
    it.up(shop(f"{REPLICATE}, volumes: ['data:/data']"))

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
    it.up(shop(f"{REPLICATE}, volumes: ['data:/data'], deploy: {{labels: {{gary.ignore-writes: /srv/files}}}}"))
    assert (reported_after(1.0), host.engine.living(cluster.clock.now)) == ([], containers)
