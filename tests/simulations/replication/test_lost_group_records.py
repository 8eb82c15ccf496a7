"""A home that has lost its record of a group finds its live data again."""

from itertools import count

import pytest

from gary.core.deployments.documents.draft import Draft
from gary.spec import Partition
from gary.storage.base import Table
from tests.simulations.replicated import Replicated, database, live_data

pytestmark = pytest.mark.long


def test_the_service_keeps_its_data_if_replication_was_turned_off_meanwhile(monkeypatch):
    reports, report_group = count(), Draft.report_group

    def limited(draft, entry):
        assert next(reports) < 100, "the agent writes the group's entry in an endless loop"
        report_group(draft, entry)

    monkeypatch.setattr(Draft, "report_group", limited)
    world = Replicated()
    cluster, first = world.cluster, world.deploy(database(Partition.HOLD))
    cluster.run(10.0)
    cluster.answer(first, "move", {"app": "shop", "slot": "web/1"})
    home = world.until_served(but=first)
    cluster.run(5.0)
    written = {run.started_s for run in live_data(home)}
    cluster.kill(home, with_host=False)
    (key,) = (key for key in home.storage.load().records[Table.DEPLOYMENT] if key.startswith("group/"))
    home.storage.damage(Table.DEPLOYMENT, key)
    assert cluster.deploy(first, database(Partition.HOLD, None)).error is None

    cluster.start(home)
    cluster.run(60.0)

    assert cluster.running() == {"web/1": [home.name]}
    assert written < {run.started_s for runs in home.data.contents.values() for run in runs}
    assert world.safely.violations == []
