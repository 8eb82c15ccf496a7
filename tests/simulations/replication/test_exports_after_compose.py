"""``gary export-data`` lists only the data that a deploy has chosen. ``UserSequence`` checks that."""

import pytest

from tests.simulations.marked_cluster import Simulated
from tests.volume_files import File
from tests.volume_habits import UserSequence

pytestmark = pytest.mark.long

SERVICES = {"web": "uploads", "db": "path"}


def test_an_export_leaves_out_the_replicated_copy_of_a_volume_with_an_explicit_name():
    it = UserSequence(Simulated(88))
    it.deploy("h2", File("hold", SERVICES))
    it.settle()
    it.remove("h3")
    it.settle()
    it.rename("h1", File("heal", SERVICES, renamed="store"))
    it.wait(0.4)
    it.remove("h1")
    it.settle()
    it.come_from_compose("h1", File("off", SERVICES, renamed="store"), False)
    it.settle()
    it.remove("h2")
    it.settle()
    assert it.export_data("h2") == ["h1"]
