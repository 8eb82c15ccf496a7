"""Backups are complete or do not count, never leave a service stopped, and restore before any service starts."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.core.backups.planning import coordinator
from gary.core.backups.slot_backup import ABANDONED_S
from gary.core.commands.status import application_metrics
from gary.core.deployments.backups.backup_history import OVERDUE_S
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.network_services import services_in
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.base import ContainerState, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import (
    Backup,
    BackupMethod,
    Condition,
    Constraint,
    Dependency,
    Healthcheck,
    Mount,
    MountType,
    Partition,
    RestartCondition,
    RestartPolicy,
    Retention,
    Service,
    Spec,
    external,
    to_json,
)
from gary.spec.repositories import secret_file
from simulations.cluster import Cluster
from simulations.content.backup_repositories import SimulatedRepository
from simulations.content.host_data import TORN, Contents, written_keys
from simulations.host import Host
from tests.simulations.disk_changes import delete
from tests.simulations.images.test_content import ONE
from tests.simulations.replicated import OFTEN
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import Safely, cluster_of, is_whole, settled

pytestmark = pytest.mark.long

ADDRESS = "s3:storage.test/backups"
SECRET = "RESTIC_PASSWORD=one\nAWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=secret\n"
GIVEN = {"repository": ADDRESS, "secret": SECRET}
SETTINGS = Backup(ADDRESS, secret_file("backup", value=SECRET.encode()), max_downtime_s=60.0)
VOLUME = Mount(MountType.VOLUME, "data", "/data")
DB = Service("db", image="db", mounts=(VOLUME,), partition=Partition.HOLD)
BARE = Service("bare", image="db", mounts=(Mount(MountType.VOLUME, "", "/data"),))
WEB = Service("web", image="web", depends_on=(Dependency("db"),))
DUMPING = replace(DB, healthcheck=Healthcheck(("CMD", "true")), backup=BackupMethod(dump=("dump",), load=("load",)))


def shop(*services: Service, **settings: Any) -> Spec:
    return Spec("shop", services or (DB, WEB), backup=replace(SETTINGS, **settings))


def on(service: Service, host: str) -> Service:
    return replace(service, constraints=(Constraint("node.hostname", True, host),))


class Site:
    """A watched cluster. ``starts`` has each container start, with the data that it found."""

    def __init__(
        self,
        spec: Spec | None,
        *,
        hosts: int = 3,
        seed: int = 1,
        after: Site | None = None,
        cluster: Cluster | None = None,
        **options: Any,
    ) -> None:
        self.cluster = cluster = cluster or cluster_of(hosts, seed, **options)
        self.store = cluster.transfer_service.backups
        self.safely = Safely(b"shop")
        self.starts: list[tuple[str, Contents]] = []
        cluster.watch(self.safely)
        cluster.driver.watch_starts(self._started)
        if after is not None:
            self.store.repositories = after.store.repositories
        if spec is not None:
            cluster.transfer_service.give(cluster.hosts[0], "local", ONE)
            settled(cluster, spec)

    def _started(self, host: Host, request: StartRequest) -> None:
        found = tuple(run for key in written_keys(request) for run in host.data.contents_for(request, key)[key][:-1])
        self.starts.append((request.labels.slot, found))

    @property
    def repository(self) -> SimulatedRepository:
        if ADDRESS not in self.store.repositories:
            self.until(lambda: ADDRESS in self.store.repositories)
        return self.store.repositories[ADDRESS]

    @property
    def member(self) -> Host:
        return next(host for host in self.cluster.live() if host.agent.deployments)

    @property
    def state(self) -> State:
        return next(iter(self.member.agent.deployments.values())).state

    @property
    def coordinator(self) -> Host:
        (deployment,) = self.member.agent.deployments.values()
        return self.cluster.host_of(coordinator(deployment.state, deployment.view()))

    def host(self, slot: str) -> Host:
        return next(host for host in self.cluster.hosts if [host.name] == self.cluster.running()[slot])

    def data(self, slot: str) -> Contents:
        return tuple(run for runs in self.host(slot).data.contents.values() for run in runs if run.slot == slot)

    def status(self) -> Any:
        return self.cluster.answer(self.member, "status", {"app": "shop"})

    def backup(self, at: Host | None = None) -> Any:
        *_, result = self.cluster.operator(at or self.member, wait_s=120.0).command(ops.BACKUP, {"app": "shop"})
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.member), 30.0, 0.5)
        return result

    def ask(self, operation: str, at: Host | None = None, **arguments: Any) -> Any:
        items: Iterator[Mapping[str, Any]]
        items = self.cluster.operator(at or self.cluster.live()[0]).use_backups(
            OPERATIONS[operation], "shop", arguments
        )
        return list(items)[-1]

    def ids(self, **arguments: Any) -> list[str]:
        return [row["id"] for row in self.ask("backups", **arguments)["backups"]]

    def restore(self, at: Host | None = None, **arguments: Any) -> Any:
        found = self.ask("read_backup", at, **arguments)
        self.starts.clear()
        self.ask("restore", at, spec=found["spec"], content=found["content"])
        return found

    def until(self, condition: Callable[[], object], within_s: float = 60.0) -> None:
        assert self.cluster.run_until(lambda: bool(condition()), within_s, 0.1), self.status()["slots"]

    def is_restored(self) -> bool:
        status = self.status()
        return status["state"] == "whole" and status.get("restore", {}).get("waiting") == []

    def begin_backup_and_wait_for_the_stop(self, slot: str = "db/1") -> None:
        self.cluster.post(self.member, "backup", {"app": "shop"})
        self.until(lambda: slot not in self.cluster.running())


def test_a_new_cluster_gets_the_application_with_its_data_and_its_local_image() -> None:
    old = Site(shop(BARE, DB, replace(WEB, image="local", pin=ONE), schedule="0 3 * * *"))
    saved = {slot: old.data(slot) for slot in ("bare/1", "db/1")}
    assert [row["slot"] for row in sorted(old.backup()["stopped"], key=str)] == ["bare/1", "db/1"]
    assert [slot for slot, _ in old.starts].count("web/1") == 1

    new = Site(None, hosts=5, seed=2, after=old)
    assert new.restore(**GIVEN)["pauses_schedule"]
    assert "API reply of n0" in new.safely.pop(), "it replies with the backup before it is the first member"
    new.until(new.is_restored)
    assert sorted(new.starts) == [*saved.items(), ("web/1", ())]
    assert (new.status()["backup"]["next_at"], old.safely.violations, new.safely.violations) == (None, [], [])
    assert not any(host.data.staged for host in new.cluster.hosts)
    assert "Last backup: none since the restore of " in run_gary(new.cluster, new.member, "status", "shop")[1]

    new.cluster.answer(new.member, "deploy", {"spec": to_json(old.state.spec)})
    assert new.status()["backup"]["next_at"] is not None
    assert "restore" not in new.status()
    assert len(new.starts) == 3


def test_a_new_cluster_is_told_to_name_the_application_and_its_repository_instead_of_deploying(tmp_path: Path) -> None:
    old = Site(shop(DB))
    id, new = old.backup()["id"], Site(None, seed=2, after=old)
    _, refusal = run_gary(new.cluster, new.cluster.hosts[0], "backups", "--json")
    assert "gary backups APP --repository ADDRESS --secret-file FILE" in refusal
    (secret := tmp_path / "backup.env").write_text(GIVEN["secret"])
    options = "--repository", GIVEN["repository"], "--secret-file", str(secret)
    assert id in run_gary(new.cluster, new.cluster.hosts[0], "backups", "shop", *options)[1]


SIDECAR = Service("side", image="web", network_of="db", network_mode="none")
STOPPED_BY_BACKUP = {
    "volume": (DB,),
    "anonymous volume": (replace(BARE, name="db"),),
    "no restart": (replace(DB, restart=RestartPolicy(RestartCondition.NONE)),),
    "sidecar": (DB, SIDECAR),
    "writing sidecar": (DB, replace(SIDECAR, mounts=(VOLUME,))),
}


def containers_of(host: Host, now: float) -> dict[str, ContainerState]:
    return {each.id: each.state for each in host.engine.present(now)}


@pytest.mark.parametrize("kind", STOPPED_BY_BACKUP)
def test_a_backup_keeps_the_containers_that_it_stops(kind: str) -> None:
    it = Site(shop(*STOPPED_BY_BACKUP[kind]), has_private_networks=True)
    home, clock = it.host("db/1"), it.cluster.clock
    first = containers_of(home, clock.now)
    for _ in range(2):
        it.starts.clear()
        assert "db/1" in [row["slot"] for row in it.backup()["stopped"]]
        it.cluster.run(10.0)
        assert containers_of(home, clock.now) == first
        assert [slot for slot, _ in it.starts] == [f"{each.name}/1" for each in STOPPED_BY_BACKUP[kind]]
        assert ({row["restarts"] for row in it.status()["slots"]}, it.safely.violations) == ({0}, [])


@pytest.mark.parametrize("is_exited", [False, True])
def test_an_agent_that_crashes_during_the_stop_starts_the_same_container(is_exited: bool) -> None:
    it = Site(shop(replace(DB, restart=RestartPolicy(RestartCondition.NONE))))
    home, clock = it.host("db/1"), it.cluster.clock
    first, home.timing.stop_s = containers_of(home, clock.now), (3.0, 3.0)
    it.cluster.post(it.member, "backup", {"app": "shop"})
    it.until(lambda: it.status()["slots"][0]["reason"] == "stopped for a backup")
    it.repository.hangs = True
    it.cluster.run(10.0 if is_exited else 1.0)
    assert it.status()["slots"][0]["reason"] == "stopped for a backup"
    assert not is_exited or containers_of(home, clock.now) == dict.fromkeys(first, ContainerState.EXITED)
    it.cluster.restart(home)
    it.cluster.run(30.0)
    assert (containers_of(home, clock.now), it.status()["state"]) == (first, "whole")


def test_a_live_service_is_not_stopped() -> None:
    it = Site(shop(replace(DB, backup=BackupMethod(live=True))))
    started = it.cluster.started()
    assert (it.backup()["stopped"], it.cluster.started()) == ([], started)


def test_a_backup_that_is_aborted_while_it_fetches_an_image_asks_no_other_node() -> None:
    it = Site(shop(BARE, replace(WEB, image="local", pin=ONE)))
    host = it.coordinator
    (work,) = host.agent.here.backups._work.values()
    it.cluster.post(host, "backup", {"app": "shop"})
    assert it.cluster.run_until(lambda: work.run.job.step.startswith("saving images"), 30.0, 0.0005)

    def abort(agent, now):
        work.run.job.abort("it took too long")
        return agent.here.take_effects()

    it.cluster.act(host, abort)
    assert (work.run.job.is_running, work.run.job.failure) == (False, "it took too long")


def test_a_restore_sets_the_present_data_aside() -> None:
    it = Site(shop(), hosts=5)
    saved, home = it.data("db/1"), it.host("db/1")
    outsider = next(host for host in it.cluster.hosts if not host.agent.deployments)
    it.cluster.answer(it.member, "grant", {"app": "shop", "operator": it.cluster.operator(outsider).credential("shop")})
    it.backup(outsider)
    settled(it.cluster, shop(replace(DB, image="db:2"), WEB))
    present = it.data("db/1")
    assert not it.restore(outsider)["pauses_schedule"]
    it.until(it.is_restored)
    assert it.starts == [("db/1", saved), ("web/1", ())]
    assert home.data.set_aside == [present]
    assert it.safely.violations == []


def test_only_the_restored_version_runs_on_the_restored_data() -> None:
    """A rolling update would reach ``db`` only after all replicas of ``cache``."""
    cache, db = Service("cache", image="cache", replicas=6), replace(DB, depends_on=(Dependency("cache"),))
    it = Site(shop(cache, db))
    it.backup()
    settled(it.cluster, shop(replace(cache, image="cache:2"), replace(db, image="db:2")))
    images: list[str] = []
    it.cluster.driver.watch_starts(lambda host, request: images.append(request.service.image))
    it.restore()
    it.until(it.is_restored)
    assert [image for image in images if image.startswith("db")] == ["db"]


def test_a_restore_replaces_a_lost_host_which_does_not_take_its_slot_back() -> None:
    it = Site(shop(), hosts=4)
    saved, home = it.data("db/1"), it.host("db/1")
    it.backup()
    it.cluster.kill(home)
    it.cluster.run(30.0)
    with pytest.raises(CommandError, match=f"the data of db/1 is on {home.name}, which is down"):
        it.backup()
    assert it.restore(it.member)["released"] == ["db/1"]
    it.until(it.is_restored)
    it.cluster.start(home)
    it.cluster.run(30.0)
    assert [found for slot, found in it.starts if slot == "db/1"] == [saved]
    assert it.host("db/1") is not home


@pytest.mark.parametrize("with_host", [False, True], ids=["agent", "host"])
@pytest.mark.parametrize("after_s", [0.3, 1.5, 2.3, 2.5, 3.0])
def test_a_restore_continues_after_a_crash(after_s: float, with_host: bool) -> None:
    old = Site(shop(), hosts=1)
    saved = old.data("db/1")
    old.backup()
    new = Site(None, hosts=1, seed=2, after=old)
    new.restore(**GIVEN)
    new.cluster.run(after_s)
    new.cluster.kill(new.cluster.hosts[0], with_host)
    new.cluster.start(new.cluster.hosts[0])
    new.until(new.is_restored)
    found = [found for slot, found in new.starts if slot == "db/1"]
    assert [(runs[: len(saved)], len(runs)) for runs in found] == [(saved, len(saved) + n) for n in range(len(found))]


def test_nothing_starts_while_the_repository_fails_even_after_another_deploy() -> None:
    old = Site(shop())
    saved = old.data("db/1")
    old.backup()
    new = Site(None, seed=2, after=old)
    new.restore(**GIVEN)
    new.repository.error = "access denied"
    new.until(lambda: new.status()["restore"]["failures"])
    new.cluster.answer(new.member, "deploy", {"spec": to_json(shop(DB, replace(WEB, replicas=2)))})
    assert new.cluster.deploy(new.member, replace(shop(), backup=None)).error is not None
    elsewhere = shop(replace(DB, mounts=(replace(VOLUME, source="other"),)), WEB)
    assert "cannot take data from db: the restore" in str(new.cluster.deploy(new.member, elsewhere).error)
    new.cluster.run(10.0)
    heads = new.member.agent.gauges()["documents_changes"]
    new.cluster.run(100.0)
    assert (new.starts, new.member.agent.gauges()["documents_changes"]) == ([], heads)
    with pytest.raises(CommandError, match="a restore of the application is not finished"):
        list(new.cluster.operator(new.member).command(ops.MOVE, {"app": "shop", "slot": "db"}))
    new.repository.error = ""
    with pytest.raises(CommandError, match="the restore of db/1 is not finished"):
        new.backup()
    new.until(new.is_restored, 200.0)
    assert new.starts[0] == ("db/1", saved)
    assert not new.status()["backup"]["failure"], "a refused command is not a failed backup"


def test_replicas_with_different_data_never_share_a_restored_volume() -> None:
    old = Site(shop(replace(DB, replicas=2)))
    saved = {slot: old.data(slot) for slot in ("db/1", "db/2")}
    old.backup()
    new = Site(None, hosts=1, seed=2, after=old)
    new.restore(**GIVEN)
    new.cluster.run(20.0)
    assert (new.starts, new.status()["restore"]["needs_host"]) == ([("db/1", saved["db/1"])], ["db/2"])
    added = new.cluster.add()
    new.cluster.start(added)
    new.cluster.run(2.0)
    assert new.cluster.join(added, new.cluster.hosts[0]).error is None
    new.until(new.is_restored, 120.0)
    assert new.starts == list(saved.items())


def test_a_dump_needs_no_stop_and_dependants_wait_for_its_load() -> None:
    it = Site(shop(DUMPING, WEB))
    started = it.cluster.started()
    assert [part["kind"] for part in it.backup()["parts"]] == ["dump", "volume"]
    assert it.cluster.started() == started
    it.restore()
    it.until(lambda: it.store.loads)
    it.repository.hangs = True
    it.cluster.run(20.0)
    assert (list(it.cluster.running()), it.starts) == (["db/1"], [("db/1", ())])
    assert {slot["state"] for slot in it.status()["slots"]} == {"starting"}
    it.repository.hangs = False
    it.until(it.is_restored)
    assert len(it.store.loads) == 1


def test_an_empty_database_gets_no_clients_even_through_a_finished_migration() -> None:
    it = Site(None, hosts=1, has_private_networks=True)
    (node,) = it.cluster.hosts
    node.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=0))
    node.engine.behave("db", Behaviour(healthy_after_s=5.0))
    job = replace(WEB, name="job", image="job", restart=RestartPolicy(RestartCondition.NONE))
    web = replace(WEB, depends_on=(Dependency("job", Condition.COMPLETED),))
    settled(it.cluster, shop(replace(DUMPING, healthcheck=Healthcheck(("CMD-SHELL", "ping -h db"))), job, web))
    it.backup()
    it.restore()
    it.until(lambda: it.starts)
    it.cluster.run(2.0)
    (held,) = node.agent.deployments.values()
    addresses = services_in(held.state, held.view(), "default")["db"].available
    assert (list(it.cluster.running()), addresses) == (["db/1"], ())
    it.until(it.is_restored)


def test_the_advice_for_a_lost_host_names_the_restore() -> None:
    it = Site(shop(DB))
    it.cluster.kill(it.host("db/1"))
    it.cluster.run(20.0)
    assert "gary restore shop" in str(it.status())


def test_a_failed_dump_is_loud_and_does_not_count() -> None:
    it = Site(shop(replace(DUMPING, backup=BackupMethod(dump=("false",), load=("load",)))))
    changes = []
    for _ in range(2):
        with pytest.raises(CommandError, match="cannot dump db/1"):
            it.backup()
        it.cluster.run(2.0)
        changes.append(it.member.agent.gauges()["documents_changes"])
    assert (it.ids(), changes[0], it.member.agent.gauges()["backups_failing"]) == ([], changes[1], 1)
    assert "cannot dump db/1" in it.status()["backup"]["failure"]
    findings = it.cluster.answer(it.member, "doctor")["findings"]
    assert "cannot dump db/1" in str([finding for finding in findings if finding["check"] == "backups"])


FAULTS: dict[str, tuple[Callable[[Site, Host], object], float]] = {
    "the repository hangs": (lambda it, home: setattr(it.repository, "hangs", True), SETTINGS.max_downtime_s),
    "the repository is locked": (lambda it, home: setattr(it.repository, "error", "locked"), 0.0),
    "the agent crashes": (lambda it, home: it.cluster.restart(home), 5.0),
    "the coordinator dies": (
        lambda it, home: (setattr(it.repository, "hangs", True), it.cluster.kill(it.coordinator)),
        ABANDONED_S,
    ),
    "a deploy arrives": (lambda it, home: it.cluster.deploy(home, replace(it.state.spec, resilience=4)), 0.0),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failure_during_the_stop_ends_it_and_leaves_no_backup(fault: str) -> None:
    it = Site(shop(on(DB, "n1"), on(replace(DB, name="files", mounts=(replace(VOLUME, source="files"),)), "n2")))
    slot = next(slot for slot in ("db/1", "files/1") if it.host(slot) is not it.coordinator)
    home, (inject, limit_s) = it.host(slot), FAULTS[fault]
    it.begin_backup_and_wait_for_the_stop(slot)
    inject(it, home)
    it.until(lambda: slot in it.cluster.running(), limit_s + 3.0)
    it.repository.hangs, it.repository.error = False, ""
    it.cluster.run(20.0)
    assert it.ids() == []


def test_a_backup_can_be_repeated_as_soon_as_its_killed_coordinator_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulations.content.backup_repositories.TRANSFER_S", 20.0)
    it = Site(shop(on(DB, "n1"), on(replace(DB, name="files", mounts=(replace(VOLUME, source="files"),)), "n2")))
    slot = next(slot for slot in ("db/1", "files/1") if it.host(slot) is not it.coordinator)
    coordinating = it.coordinator
    it.begin_backup_and_wait_for_the_stop(slot)
    it.cluster.restart(coordinating)
    it.cluster.run(5.0)
    assert [it.backup()["id"]] == it.ids()


def test_an_agent_that_is_told_to_exit_during_the_stop_starts_the_service_first() -> None:
    it = Site(shop())
    home = it.host("db/1")
    it.begin_backup_and_wait_for_the_stop()
    it.repository.hangs = True
    it.cluster.act(home, lambda agent, now: agent.prepare_exit(now))
    assert it.cluster.run_until(lambda: home not in it.cluster.live(), 10.0, 0.1)
    assert [promise.state for promise in it.state.by_slot["db/1"]] == [PromiseState.HEALTHY]


def test_a_move_and_a_backup_exclude_each_other() -> None:
    it = Site(shop(), hosts=4)
    it.begin_backup_and_wait_for_the_stop()
    operator = it.cluster.operator(it.member)
    with pytest.raises(CommandError, match="a backup of the application is running"):
        list(operator.command(ops.MOVE, {"app": "shop", "slot": "db"}))
    it.cluster.run(10.0)
    list(operator.command(ops.MOVE, {"app": "shop", "slot": "db"}))
    with pytest.raises(CommandError, match="db/1 is being moved"):
        it.backup()
    with pytest.raises(CommandError, match="db/1 is being moved"):
        it.restore()


def test_a_schedule_makes_each_backup_once_and_retention_spares_other_clusters() -> None:
    other = Site(shop(), hosts=1, seed=3)
    foreign = other.backup()["id"]
    it = Site(shop(schedule="*/2 * * * *", keep=Retention(last=2)), after=other)
    before = it.repository.saved
    it.cluster.run(it.status()["backup"]["next_at"] - it.member.agent.here.clock.wall_s() + 2 * 120 + 30)
    assert it.repository.saved - before == 3 * 3, "a first pass, a part and a manifest, three times"
    assert (len(it.ids()), foreign in it.ids(), len(it.repository.snapshots)) == (3, True, 3 * 2)
    assert not any(TORN in snapshot.contents for snapshot in it.repository.snapshots.values())
    assert it.member.agent.gauges()["backup_age_seconds"] == pytest.approx(30, abs=2)
    ages_s = application_metrics.gauges(it.member.agent.here)["backup_age_seconds"]
    assert ages_s == {(("application", "shop"),): pytest.approx(30, abs=2)}
    with pytest.raises(CommandError, match="several clusters"):
        Site(None, hosts=1, seed=4, after=it).restore(**GIVEN)

    assert not it.status()["backup"]["is_overdue"]
    it.cluster.kill(it.coordinator)
    it.member.wall_skew_s += OVERDUE_S + 120
    it.cluster.restart(it.member)
    assert it.status()["backup"]["is_overdue"]


def test_one_host_creates_the_repository_once() -> None:
    it = Site(shop(on(DB, "n1"), on(BARE, "n2")))
    it.backup()
    del it.store.repositories[ADDRESS]
    with pytest.raises(CommandError, match=r"cannot back up shop: n\d: there is no restic repository"):
        it.backup()
    assert it.store.creators == ["n1"]


def test_a_backup_that_lacks_a_part_is_neither_listed_nor_restored() -> None:
    it = Site(shop())
    first, second = it.backup()["id"], it.backup()["id"]
    snapshots = it.repository.snapshots
    del snapshots[next(id for id, found in snapshots.items() if {f"backup={second}", "role=part"} <= set(found.tags))]
    assert (it.ids(), it.ask("read_backup")["id"]) == ([first], first)
    with pytest.raises(CommandError) as raised:
        it.restore(id=second)
    assert raised.value.code is ErrorCode.NOT_FOUND


def test_a_directory_repository_is_on_the_host_with_the_data_and_fails_for_two() -> None:
    spec = shop(on(DB, "n1"), WEB, repository="/srv/backups")
    it = Site(spec)
    first = it.cluster.hosts[0]
    it.cluster.answer(first, "grant", {"app": "shop", "operator": it.cluster.operator(first).credential("shop")})
    made = it.backup(first)["id"]
    assert (list(it.store.repositories), it.restore(first)["id"]) == (["n1:/srv/backups"], made)
    it.until(it.is_restored)
    settled(it.cluster, replace(spec, services=(on(BARE, "n2"), *spec.services)))
    with pytest.raises(CommandError, match="must be on storage that all hosts with data share"):
        it.backup()
    assert [slot for slot, _ in it.starts].count("bare/1") == 1


def test_a_restore_from_a_directory_puts_the_data_on_the_host_that_has_it() -> None:
    old = Site(shop(repository="/srv/backups"), hosts=1)
    old.backup()
    new = Site(None, hosts=4, seed=2)
    new.store.repositories["n2:/srv/backups"] = old.store.repositories["n0:/srv/backups"]
    new.restore(new.cluster.hosts[2], repository="/srv/backups", secret=SECRET)
    new.until(new.is_restored)
    assert new.host("db/1").name == "n2"


def test_a_changed_external_secret_is_used_and_restarts_nothing() -> None:
    it = Site(None)
    operator = it.cluster.operator(it.cluster.hosts[0])

    def deploy(spec: Spec) -> None:
        list(operator.command(ops.DEPLOY, {"spec": to_json(spec)}))
        it.cluster.run(10.0)

    deploy(external.secret("backup", SECRET.encode()))
    deploy(shop(secret=secret_file("backup", external="backup")))
    it.repository.password, started = "two", it.cluster.started()
    deploy(external.secret("backup", SECRET.replace("=one", "=two").encode()))
    assert it.cluster.started() == started
    assert it.ids() == []


def change_and_back_up(it: Site, operation: str, **arguments: Any) -> Any:
    it.cluster.answer(it.member, operation, {"app": "shop", **arguments})
    it.cluster.run(5.0)
    *_, result = it.cluster.operator(it.member, wait_s=120.0).command(ops.BACKUP, {"app": "shop"})
    return result


@pytest.mark.parametrize("service", [DUMPING, BARE, replace(DB, replicate=OFTEN)], ids=("dump", "bare", "replicated"))
def test_the_backup_of_a_stopped_service_has_its_data(service: Service) -> None:
    it, slot = Site(shop(service)), f"{service.name}/1"
    home = it.host(slot)
    result = change_and_back_up(it, "stop")
    assert [part["slots"] for part in result["parts"]] == [[slot]]
    assert slot not in str(result["left_out"])
    assert service is BARE or it.coordinator is home
    later = Site(None, seed=2, after=it)
    later.restore(**GIVEN)
    later.until(lambda: bool(later.starts))
    assert [run.host for run in later.starts[0][1]] == [home.name]


def test_a_backup_without_a_service_that_is_scaled_to_zero_removes_no_older_one() -> None:
    it = Site(shop(DB, keep=Retention(last=1)))
    first = it.backup()
    assert "no old backup was removed" in change_and_back_up(it, "scale", services={"db": 0})["warnings"][0]
    assert first["id"] in it.ids()


@pytest.mark.parametrize("service", [DB, DUMPING], ids=("files", "dump"))
def test_missing_data_fails_a_backup_and_a_restore_brings_it_back(service: Service) -> None:
    it = Site(shop(service))
    it.backup()
    delete(home := it.host("db/1"), "shop_data")
    home.data.contents["shop_data"] = ()
    with pytest.raises(CommandError, match="another, empty directory"):
        change_and_back_up(it, "stop")
    assert "gary restore shop" in it.status()["problems"][0]["fix"]
    it.restore()
    it.until(lambda: it.status()["state"] == "whole")
    assert [each["code"] for each in it.status()["other_problems"]] == ["backup_failed"]
