"""After the upgrade, a cluster with any feature in use does what it did after a restart of the last release."""

from __future__ import annotations

import pytest

from tests.engines.releases import PREVIOUS
from tests.gary.state.observing import observed
from tests.gary.state.simulated import RECORDINGS, read, stopped
from tests.gary.state.test_released_directories import differences

pytestmark = pytest.mark.long

NOW_FIELDS = ("/gary.drill was ", "/gary.colocate was ", "/gary.at-most-once was ", "/gary.local-sites was ")
"""Undocumented labels that the status used to show."""


@pytest.mark.parametrize("name", [name for name in RECORDINGS if name.startswith(f"{PREVIOUS}/")])
def test_containers_addresses_data_and_reports_are_as_without_the_upgrade(name: str) -> None:
    before, after = read(name)["observed"], observed(stopped(name))
    for deployment, had in before["deployments"].items():  # As in a compaction, the unused addresses are dropped.
        now = after["deployments"][deployment]["addresses"]
        running = {name.partition("/")[2] for containers in before["containers"].values() for name in containers}
        used = {each.split()[1] for each in had["addresses"]} & running
        assert used <= {each.split()[1] for each in now}
        had["addresses"] = [each for each in had["addresses"] if each in now]
    found = [line for line in differences(before, after) if not any(label in line for label in NOW_FIELDS)]
    assert not found, "\n".join(found)
    assert after["containers"] == before["containers"]
    assert after["deployments"].keys() == before["deployments"].keys()
