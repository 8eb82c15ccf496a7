"""Nightly backups recover from a wrong clock, and those that do not happen are reported."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Retention
from simulations.host import WALL_S
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.support import first_of, settled

pytestmark = pytest.mark.long

HOUR, DAY = 3600, 86_400
TODAY = int(WALL_S // DAY)
NIGHTLY = shop(DB, schedule="0 3 * * *", keep=Retention(daily=3))


def set_clocks(site: Site, day: int, hour: int) -> None:
    for host in site.cluster.hosts:
        host.wall_skew_s = (TODAY + day) * DAY + hour * HOUR - WALL_S - site.cluster.clock.now


def pass_nights(site: Site, *days: int) -> None:
    for day in days:
        set_clocks(site, day, 3)
        site.cluster.run(90.0)


def kept_days(site: Site) -> list[int]:
    return [row["started_at"] // DAY - TODAY for row in site.ask("backups")["backups"]]


def overdue(site: Site) -> Any:
    status = site.status()
    found = [each for each in status["other_problems"] if each["code"] == "backup_overdue"]
    assert len(found) == status["backup"]["is_overdue"] == site.member.agent.gauges()["backups_failing"]
    return str(found) if found else ""


@pytest.mark.parametrize("wrong", [400, -TODAY])
def test_one_night_with_a_wrong_clock_affects_no_other_backup(wrong: int) -> None:
    site = Site(NIGHTLY, hosts=1)
    pass_nights(site, 1, 2, 3, wrong)
    assert kept_days(site) == [wrong, 3, 2, 1]
    set_clocks(site, 4, 12)
    assert ("ahead of" if wrong > 0 else "has not completed") in overdue(site)
    pass_nights(site, 5)
    assert (kept_days(site), overdue(site)) == ([5, wrong, 3, 2], "")
    assert site.ask("read_backup")["started_at"] == site.status()["backup"]["last"]["started_at"]
    pass_nights(site, 6, 7)
    assert (kept_days(site), site.repository.saved) == ([7, 6, 5], 7 * 3)
    set_clocks(site, 8, 10)
    assert "has not completed" in overdue(site)


def test_the_newest_backup_comes_first_even_after_a_removal() -> None:
    site = Site(NIGHTLY, hosts=1)
    pass_nights(site, 400)
    set_clocks(site, 1, 12)
    site.cluster.answer(site.member, "remove", {"app": "shop"})
    site.cluster.run(30.0)
    settled(site.cluster, NIGHTLY)
    pass_nights(site, 2)
    assert kept_days(site) == [2, 400]


@pytest.mark.parametrize("deployed_on", first_of(400, 0))
def test_a_first_backup_that_never_begins_is_reported_until_the_application_is_stopped(deployed_on: int) -> None:
    site = Site(None, hosts=1)
    host, phone = site.cluster.hosts[0], Phone(site.cluster)
    host.engine.behave("db", Behaviour(healthy_after_s=1e9))
    starting = replace(DB, healthcheck=Healthcheck(("CMD", "true"), start_period_s=DAY))
    set_clocks(site, deployed_on, 12)
    site.cluster.deploy(host, replace(NIGHTLY, services=(starting,)))
    site.cluster.run(10.0)
    set_clocks(site, 0, 13)
    site.cluster.run(70.0)
    pass_nights(site, 1)
    assert not overdue(site)
    set_clocks(site, 1, 10)
    site.cluster.deploy(host, replace(NIGHTLY, services=(replace(starting, command=("new",)),)))
    assert overdue(site)
    phone.until("the backup of shop is overdue", 180.0)
    site.cluster.answer(host, "stop", {"app": "shop"})
    assert not overdue(site)


def test_a_schedule_that_stays_paused_is_reported() -> None:
    site = Site(shop(DB, schedule="0 3 * * *", is_paused=True), hosts=1)
    assert not overdue(site)
    set_clocks(site, 1, 10)
    assert "a restore has paused" in overdue(site)


def test_members_whose_clocks_disagree_send_one_message() -> None:
    site = Site(shop(DB, schedule="0 3 * * *"))
    phone = Phone(site.cluster)
    site.backup()
    other = next(host for host in site.cluster.hosts if host.agent.deployments and host is not site.coordinator)
    other.wall_skew_s = DAY
    assert [title for title in phone.during(300.0) if "backup" in title] == ["the backup of shop is overdue"]
    other.wall_skew_s = 0.0
    site.backup()
    phone.until("Resolved", 180.0)
