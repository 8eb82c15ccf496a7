"""Repositories are created once and checked regularly, and a trial restore does nothing on a schedule."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.cli.backups.backup_output import plan_lines
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import Port, RestartCondition, RestartPolicy, Retention, Service, to_json
from tests.simulations.backups.test_backups import DB, GIVEN, Site, on, shop
from tests.simulations.support import first_of

pytestmark = pytest.mark.long


def finding(it: Site) -> Any:
    (found,) = (row for row in it.cluster.answer(it.member, "doctor")["findings"] if row["check"] == "backups")
    return found


def test_damage_fails_every_backup_and_stops_retention_until_all_data_has_passed_a_check() -> None:
    it = Site(shop(keep=Retention(last=1)))
    good = it.backup()["id"]
    assert (finding(it)["verdict"], it.status()["backup"]["check"]["damage"]) == ("ok", "")
    it.repository.damaged_packs = {7}
    for it.repository.check_error in ("", "timeout"):
        with pytest.raises(CommandError, match=r"the repository is damaged.*pack 07"):
            it.backup()
        it.cluster.restart(it.coordinator)
        it.cluster.run(10.0)
    assert (it.status()["backup"]["last"]["id"], good in it.ids()) == (good, True)
    assert (finding(it)["verdict"], it.member.agent.gauges()["backups_failing"]) == ("problem", 1)
    assert "the repository is damaged" in plan_lines(it.ask("read_backup"))[-1]
    it.repository.damaged_packs, it.repository.check_error = set(), ""
    assert [it.backup()["id"]] == it.ids()
    assert finding(it)["verdict"] == "ok"


def test_a_new_repository_replaces_a_damaged_one() -> None:
    it = Site(shop(), hosts=1)
    it.backup()
    it.repository.damaged_packs = {7}
    with pytest.raises(CommandError, match=r"deploy with a new x-gary\.backup\.repository"):
        it.backup()
    it.cluster.answer(it.member, "deploy", {"spec": to_json(shop(repository="s3:storage.test/new"))})
    it.cluster.run(10.0)
    it.backup()
    assert finding(it)["verdict"] == "ok"
    it.restore()
    it.until(it.is_restored)


def test_a_large_repository_is_read_in_turns_and_completely_after_a_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gary.core.backups.checking.SMALL_BYTES_MAX", 0)
    it = Site(shop(), hosts=1)
    it.backup()
    it.repository.damaged_packs = {2, 9}
    it.backup()
    for pack in (2, 9):
        with pytest.raises(CommandError, match=f"pack 0{pack}"):
            it.backup()
        it.repository.damaged_packs.remove(pack)
        it.cluster.run(5.0)
    it.backup()
    it.backup()
    assert it.repository.checks == ["1/16", "2/16", "3/16", "3/16", "1/1", "3/16", "1/1", "4/16"]


def test_frequent_backups_are_checked_once_a_day_and_a_check_that_cannot_run_is_a_warning() -> None:
    it = Site(shop(schedule="* * * * *", keep=Retention(last=3)), hosts=1)
    it.cluster.run(200.0)
    assert (len(it.ids()) >= 3, len(it.repository.checks)) == (True, 1)
    it.repository.check_error = "timeout"
    it.member.wall_skew_s += 86_400
    it.cluster.restart(it.member)
    it.cluster.run(70.0)
    status = it.status()["backup"]
    assert (status["failure"], "cannot check" in status["warning"], finding(it)["verdict"]) == ("", True, "warning")
    assert len(it.ids()) > 3, "no old backup is removed without a check"
    assert status["check"]["age_s"] > 86_400
    assert it.member.agent.gauges()["backup_check_age_seconds"] > 86_400
    it.repository.check_error = ""
    it.cluster.run(70.0)
    assert it.status()["backup"]["check"]["age_s"] < 70


def deploy_on_each_host(it: Site) -> None:
    for host in it.cluster.hosts:
        it.cluster.post(host, "deploy", {"spec": to_json(replace(shop(on(DB, host.name)), name=f"app-{host.name}"))})


def back_up_on_each_host(it: Site) -> None:
    for host in it.cluster.live():
        *_, result = it.cluster.operator(host, wait_s=300.0).command(ops.BACKUP, {"app": f"app-{host.name}"})
        assert result["parts"]


@pytest.mark.parametrize("seed", first_of(1, 2))
def test_applications_on_different_hosts_start_on_one_new_repository(seed: int) -> None:
    it = Site(None, seed=seed)
    deploy_on_each_host(it)
    it.cluster.run(30.0)
    back_up_on_each_host(it)
    assert len(it.store.creators) == 1


@pytest.mark.parametrize("seed", first_of(1, 2, 3))
def test_the_loss_of_the_host_that_creates_a_repository_only_delays_the_others(seed: int) -> None:
    it = Site(None, seed=seed)
    deploy_on_each_host(it)
    assert it.cluster.run_until(lambda: bool(it.store.creators), 30.0, 0.1)
    it.cluster.kill(next(host for host in it.cluster.hosts if host.name in it.store.creators))
    it.cluster.run(30.0)
    back_up_on_each_host(it)
    assert len(it.store.creators) == 2


@pytest.mark.parametrize("seed", first_of(1, 2, 3))
def test_nobody_waits_for_an_agent_that_was_restarted_while_it_created_a_repository(seed: int) -> None:
    it = Site(None, seed=seed)
    deploy_on_each_host(it)
    assert it.cluster.run_until(lambda: bool(it.store.creators), 30.0, 0.1)
    it.cluster.restart(next(host for host in it.cluster.hosts if host.name in it.store.creators))
    assert it.cluster.run_until(lambda: bool(it.store.repositories), 20.0, 0.1)
    it.cluster.run(15.0)
    back_up_on_each_host(it)


def test_a_restore_on_another_cluster_claims_no_address_until_the_next_deploy() -> None:
    name = "shop.example.com"
    web = Service("web", image="web", ports=(Port(80, host=80),), floating_addresses=(name,), address_claim="dns")
    spec = shop(DB, Service("dns", image="job", replicas=0), web, schedule="")
    old = Site(spec, hosts=1)
    old.backup()
    new = Site(None, hosts=1, seed=2, after=old)
    new.restore(**GIVEN)
    new.until(new.is_restored)
    new.cluster.run(60.0)
    assert "web/1" in new.cluster.running()
    assert not new.cluster.provider.records

    new.cluster.answer(new.member, "deploy", {"spec": to_json(spec)})
    new.until(lambda: name in new.cluster.provider.records)


def test_a_restore_on_another_cluster_runs_no_scheduled_job_until_the_next_deploy() -> None:
    spec = shop(DB, Service("mail", image="job", schedule="*/5 * * * *", restart=RestartPolicy(RestartCondition.NONE)))
    old = Site(spec, hosts=1)
    old.backup()
    assert not old.ask("read_backup")["pauses_schedule"]
    new = Site(None, hosts=1, seed=2, after=old)
    found = new.restore(**GIVEN)
    new.until(new.is_restored)
    new.cluster.answer(new.member, "restart", {"app": "shop"})
    new.member.wall_skew_s += 7200
    new.cluster.restart(new.member)
    new.cluster.run(330.0)
    (job,) = new.status()["schedules"]
    assert job["runs"] == []
    assert (job["next_at"], job["is_paused"], found["pauses_schedule"]) == (None, True, True)

    deployed_s = new.member.agent.here.clock.wall_s()
    new.cluster.answer(new.member, "deploy", {"spec": to_json(spec)})
    new.until(lambda: "mail/1" in new.cluster.running(), 310.0)
    (run,) = new.status()["schedules"][0]["runs"]
    assert run["scheduled_at"] > deployed_s
