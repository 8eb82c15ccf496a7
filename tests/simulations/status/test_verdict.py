"""``gary status``, ``gary ps`` and the dashboard present one verdict."""

from __future__ import annotations

import pytest

from gary.cli.status.ps_output import overview_table, ps_table
from gary.cli.status.status_output import status_page
from gary.cli.status.status_summary import summary_page
from gary.spec import Mount, MountType, Partition, Service, Spec
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.networks.test_network_operation import shown
from tests.simulations.replication.test_data_coverage import Shop, compose
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, is_whole, settled


def first_lines(cluster):
    """Return what the two forms of ``gary status`` and of ``gary ps`` say first about ``shop``."""
    status, listing = (cluster.answer(cluster.hosts[0], name, {"app": "shop"}) for name in ("status", "ps"))
    pages = (summary_page(status, (), (), {}), status_page(status))
    rows = (shown(table)[-1] for table in (overview_table(listing, {}), ps_table(listing)))
    return [" ".join(words) for words in (*(shown(page)[0] for page in pages), *rows)]


def test_an_application_is_stopped_everywhere_once_all_its_services_are():
    cluster = settled(cluster_of(1, 1), Spec("shop", (Service("web", "img"), Service("worker", "img"))))
    (host,) = cluster.hosts
    for service, word in (("web", "whole"), ("worker", "stopped")):
        cluster.answer(host, "stop", {"app": "shop", "services": [service]})
        assert cluster.run_until(lambda: is_whole(cluster, host), 30.0)
        assert [line.replace(" is ", " ").split()[1].strip(":") for line in first_lines(cluster)] == [word] * 4


@pytest.mark.long
@pytest.mark.parametrize(("volume", "stops_first"), [("data", True), ("data", False), ("", True)])
def test_a_stopped_application_needs_attention_while_its_data_is_on_a_host_that_is_down(volume, stops_first):
    mounts = (Mount(MountType.VOLUME, volume, "/data"),)
    services = Service("db", "img", mounts=mounts, partition=Partition.HOLD), Service("web", "img")
    cluster = settled(cluster_of(3, 1), Spec("shop", services))
    (home,) = (host for host in cluster.hosts if host.name in cluster.running()["db/1"])
    other = next(host for host in cluster.hosts if host is not home)

    def needs_attention():
        return cluster.answer(other, "status", {"app": "shop"})["needs_attention"]

    steps = [lambda: cluster.answer(other, "stop", {"app": "shop"}), lambda: cluster.kill(home)]
    for step in steps if stops_first else reversed(steps):
        assert not (stops_first and needs_attention())
        step()
        cluster.run(20.0)
    assert needs_attention()
    for command in (["ps"], ["status", "shop"], ["doctor"]):
        output = " ".join(run_gary(cluster, other, *command)[1].split())
        assert (f"shop/db/1 cannot start: its data is on {home.name}" in output, "web/1" in output) == (True, False)
    if volume and stops_first:
        cluster.start(home)
    else:
        cluster.answer(other, "release", {"app": "shop", "slot": "db/1"})
    assert cluster.run_until(lambda: not needs_attention(), 30.0, 1.0)


@pytest.mark.long
def test_a_stopped_application_is_not_told_to_release_data_of_which_there_is_a_copy():
    it = Shop()
    held = {"volumes": ["data:/data"], "x-gary": {"partition": "hold"}}
    it.up(compose(db=held, web=held, reader=["data:/data:ro"]))
    home = it.host_of("db")
    it.ask("stop")
    it.cluster.run(15.0)
    it.cluster.kill(home)
    it.cluster.run(30.0)
    status = it.ask("status")
    assert status["needs_attention"]
    assert "data_unreachable" not in [row["code"] for row in status["other_problems"]]


@pytest.mark.long
def test_a_failed_drill_needs_attention_until_one_passes():
    site = Site(shop(DB), hosts=1, has_private_networks=True)
    site.backup()
    for error, marks in (("config or key is damaged", 4), ("", 0)):
        site.repository.error = error
        site.cluster.command(site.member, "drill", {"app": "shop", "backup": "newest"}, 120.0)
        assert [row["code"] for row in site.status()["other_problems"]] == ["drill_failed"] * bool(error)
        assert sum("needs attention" in line or "whole (!)" in line for line in first_lines(site.cluster)) == marks
