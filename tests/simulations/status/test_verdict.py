"""``gary status``, ``gary ps`` and the dashboard present one verdict."""

from __future__ import annotations

import pytest

from gary.cli.status.ps_output import overview_table, ps_table
from gary.cli.status.status_output import status_page
from gary.cli.status.status_summary import summary_page
from gary.spec import Service, Spec
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.networks.test_network_operation import shown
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
def test_a_failed_drill_needs_attention_until_one_passes():
    site = Site(shop(DB), hosts=1, has_private_networks=True)
    site.backup()
    for error, marks in (("config or key is damaged", 4), ("", 0)):
        site.repository.error = error
        site.cluster.command(site.member, "drill", {"app": "shop", "backup": "newest"}, 120.0)
        assert [row["code"] for row in site.status()["other_problems"]] == ["drill_failed"] * bool(error)
        assert sum("needs attention" in line or "whole (!)" in line for line in first_lines(site.cluster)) == marks
