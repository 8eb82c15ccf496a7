"""Commands that different hosts take at the same time, or without knowing of each other."""

from __future__ import annotations

import pytest

from tests.simulations.deploy.command_sequences.sequence import Sequence
from tests.simulations.support import first_of

pytestmark = pytest.mark.long

FIRST = {"db": 1, "web": 1, "api": 1}


def deployed(seed: int = 1) -> Sequence:
    it = Sequence(3, seed)
    assert it.deploy(0, FIRST, "v1")
    it.settle()
    return it


def without_data(it: Sequence) -> list[int]:
    """Return the hosts that do not run ``db``, and then the one that does."""
    (home,) = (each.host for each in it.cluster.containers() if each.service == "db")
    return sorted(range(3), key=lambda index: it.cluster.hosts[index] is home)


def running(it: Sequence) -> dict[str, int]:
    return {each.service: each.version for each in it.cluster.containers()}


def problems(it: Sequence) -> list[str]:
    status = it.cluster.ask(it.cluster.hosts[0], "status")
    return [each["code"] for each in (*status["problems"], *status["other_problems"])]


@pytest.mark.parametrize("seed", first_of(1, 2, 3, 4))
def test_a_database_stays_on_its_new_volume_although_a_cut_off_host_deploys_another_service_twice(seed: int) -> None:
    it = deployed(seed)
    cut_off, _, home = without_data(it)
    it.partition(cut_off)
    it.wait(15.0)
    assert it.deploy(home, {**FIRST, "db": 2}, "v2", only="db", new_data=True)
    it.wait(5.0)
    (db,) = (each for each in it.cluster.containers() if each.volume == "v2")
    rows = it.cluster.rows(db)
    for version in (2, 3):
        assert it.deploy(cut_off, {**FIRST, "web": version}, "v1", only="web")
    it.settle(25.0)
    assert running(it) == {"db": 2, "web": 3, "api": 1}
    assert db in it.cluster.containers(), "the container of the database has been replaced"
    assert rows
    assert rows <= it.cluster.rows(db)
    assert problems(it) == []


@pytest.mark.parametrize("seed", first_of(1, 2, 3, 4))
def test_two_services_that_are_deployed_at_once_on_different_hosts_both_run(seed: int) -> None:
    it = deployed(seed)
    it.meanwhile("deploy", 1, {**FIRST, "api": 2}, "v1", "api")
    assert it.deploy(0, {**FIRST, "web": 2}, "v1", only="web")
    it.settle(25.0)
    assert (it.tally["deploy failed"], running(it), problems(it)) == (0, {"db": 1, "web": 2, "api": 2}, [])


@pytest.mark.parametrize("clock_error_s", first_of(3600.0, 0.0))
def test_a_rollback_on_a_stale_host_loses_to_the_deploy_that_it_has_missed_and_is_reported(
    clock_error_s: float,
) -> None:
    it = deployed()
    assert it.deploy(0, {**FIRST, "web": 2}, "v1")
    it.settle()
    stale, other, _ = without_data(it)
    it.set_clock(stale, clock_error_s)
    it.partition(stale)
    it.wait(15.0)
    assert it.deploy(other, {**FIRST, "web": 3}, "v1", only="web")
    it.wait(5.0)
    assert it.rollback(stale)
    it.settle(120.0)
    assert (running(it), problems(it)) == ({**FIRST, "web": 3}, ["command_overridden"])
    names = [it.cluster.hosts[index].name for index in (stale, other)]
    texts = [each.message.body for each in it.cluster.receivers.received if each.message]
    assert any(all(word in text for word in ("rollback", "deploy", *names)) for text in texts), texts


@pytest.mark.parametrize(("only", "version"), first_of(("api", 3), ("web", 3), ("web", 1)))
def test_a_deploy_just_after_a_boot_applies_and_keeps_what_its_host_has_missed(only: str, version: int) -> None:
    """In the last case, the host still has the version that the deploy asks for."""
    it = deployed()
    stale, other, _ = without_data(it)
    it.power_off(stale)
    it.wait(15.0)
    assert it.deploy(other, {**FIRST, "web": 2}, "v1", only="web")
    it.wait(5.0)
    it.boot(stale)
    assert it.deploy(stale, {**FIRST, only: version}, "v1", only=only)
    it.settle(25.0)
    assert running(it) == {**FIRST, "web": 2, only: version}


@pytest.mark.parametrize("then", ["remove", *first_of("deploy", "reboot")])
def test_a_deploy_that_loses_to_a_removal_is_reported(then: str) -> None:
    """Before its host learns of the removal, that host reboots, or the name is deployed anew, and perhaps removed."""
    it = deployed()
    it.partition(1)
    it.wait(15.0)
    assert it.deploy(0, {**FIRST, "web": 2}, "v1")
    assert it.remove(1)
    it.wait(1.0)
    if then == "reboot":
        it.power_off(0)
        it.boot(0)
    else:
        it.wait(3.0 * (then == "remove"))
        assert it.deploy(1, {"web": 3}, "v1")
    if then == "remove":
        it.wait(1.0)
        assert it.remove(1)
    it.settle()
    assert running(it) == ({"web": 3} if then == "deploy" else {})
