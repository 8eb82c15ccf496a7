"""A command on a node with an old document changes only what it names, and creates no second set of data."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.core.io.effects import Effect, StartContainer
from gary.model.errors import CommandError
from gary.spec import Mount, MountType, Origin, Partition, Retention, Service, Spec, to_json
from gary.spec.caches import as_cache
from gary.storage.base import Write
from simulations.cluster import Cluster
from simulations.content.images import make_image
from simulations.host import Host
from tests.simulations.access import test_external_secrets as secrets
from tests.simulations.backups import test_backups as backups
from tests.simulations.containers.test_one_offs import Run
from tests.simulations.replicated import database
from tests.simulations.support import cluster_of, long, settled

MONTHS_S = 180 * 86_400.0


def shop(version: str, **web: object) -> Spec:
    services = (Service("api", image=f"api:{version}", replicas=3), Service("web", image=f"web:{version}", replicas=3))
    return Spec("shop", (services[0], replace(services[1], **web)))


class Starts:
    """Records the image of each container that a host starts."""

    watches = (StartContainer,)

    def __init__(self, cluster: Cluster) -> None:
        self.images: list[tuple[Host, str]] = []
        cluster.watch(self)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        self.images.append((host, effect.request.service.image))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass

    def on(self, hosts: Sequence[Host]) -> set[str]:
        return {image for host, image in self.images if host in hosts}


def state_on(host: Host):
    return next(each.state for each in host.agent.deployments.values() if each.name == "shop")


def running(cluster: Cluster) -> dict[str, int]:
    """Return the number of running containers of each image."""
    images = []
    for host in cluster.live():
        for container in (each for each in host.engine.present(cluster.clock.now) if each.state == "running"):
            state, slot = state_on(host), container.labels.slot
            spec = state.specs[state.versions.generation_of(slot, [container.labels.fingerprint])]
            images.append(spec.service(slot.partition("/")[0]).image)
    return {image: images.count(image) for image in images}


def cut_off(cluster: Cluster, host: Host, meanwhile: Callable[[], object]) -> Callable[[], object]:
    cluster.cut(host)
    cluster.run(20.0)
    meanwhile()
    return cluster.heal


def just_booted(cluster: Cluster, host: Host, meanwhile: Callable[[], object]) -> Callable[[], object]:
    cluster.kill(host)
    cluster.run(20.0)
    meanwhile()
    cluster.start(host)
    return lambda: None


def forgotten(cluster: Cluster, host: Host, meanwhile: Callable[[], object]) -> Callable[[], object]:
    """The others remove ``host`` from the members, and compact the document."""
    first, node = cluster.hosts[0], host.node
    cut_off(cluster, host, meanwhile)
    for each in cluster.hosts:
        cluster.driver.skip_time(each, FORGET_AFTER_S)
    assert cluster.run_until(lambda: state_on(first).is_gone(node), 130.0, 5.0)
    (deployment,) = first.agent.deployments.values()
    cluster.act(first, lambda agent, now: deployment.epochs.begin_next() or agent.here.take_effects())
    return cluster.heal


def held(cluster: Cluster, host: Host, meanwhile: Callable[[], object]) -> Callable[[], object]:
    cluster.kill(host)
    cluster.run(20.0)
    meanwhile()
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 60.0})
    cluster.run(70.0)
    for each in cluster.hosts:
        each.wall_skew_s += MONTHS_S
    cluster.start(host)
    assert cluster.run_until(lambda: host.agent.here.is_on_hold, 30.0)
    return lambda: cluster.join(host, cluster.hosts[0])


def converge(cluster: Cluster) -> None:
    cluster.run(60.0)
    assert len({state_on(host).effective for host in cluster.live() if host.agent.deployments}) == 1


COMMANDS = {
    "restart": ({"recreate": True}, 3),
    "scale": ({"services": {"web": 5}}, 5),
    "stop": ({"services": ["web"]}, 0),
}


@pytest.mark.parametrize(
    ("absence", "command"),
    [
        (cut_off, "scale"),
        long(cut_off, "restart"),
        long(cut_off, "stop"),
        long(just_booted, "scale"),
        long(held, "scale"),
        long(forgotten, "scale"),
    ],
)
def test_a_command_on_an_outdated_node_is_applied_to_the_newest_version(absence, command: str) -> None:
    cluster = settled(cluster_of(3, 1), shop("1"))
    *others, outdated = cluster.hosts
    rejoin = absence(cluster, outdated, lambda: settled(cluster, shop("2")))
    starts, (arguments, replicas) = Starts(cluster), COMMANDS[command]
    cluster.answer(outdated, command, {"app": "shop", **arguments})
    cluster.run(10.0)
    rejoin()
    converge(cluster)
    assert running(cluster) == {"api:2": 3, **({"web:2": replicas} if replicas else {})}
    assert starts.on(others) <= {"api:2", "web:2"}


def divided(spec: Spec) -> tuple[Cluster, Host, Host]:
    """Return a cluster that runs ``spec``, a host of its majority, and a host that is cut off."""
    cluster = cluster_of(3, 1)
    settled(cluster, spec).cut(cluster.hosts[2])
    cluster.run(20.0)
    return cluster, cluster.hosts[0], cluster.hosts[2]


def scale(cluster: Cluster, host: Host, **services: int) -> None:
    cluster.answer(host, "scale", {"app": "shop", "services": services})
    cluster.run(5.0)


def healed(cluster: Cluster) -> dict[str, int]:
    cluster.heal()
    converge(cluster)
    return running(cluster)


def test_commands_on_two_sides_both_count_and_the_later_one_for_the_same_setting() -> None:
    cluster, first, outdated = divided(shop("1"))
    scale(cluster, outdated, api=1)
    scale(cluster, first, api=4)
    for count in (1, 2, 5):
        scale(cluster, outdated, web=count)
    assert healed(cluster) == {"api:1": 4, "web:1": 5}
    generations = len(state_on(first).specs)
    cluster.run(120.0)
    assert len(state_on(first).specs) == generations


@pytest.mark.long
def test_a_later_command_counts_for_a_service_that_it_names_but_does_not_change_on_its_node() -> None:
    cluster, first, outdated = divided(shop("1"))
    scale(cluster, first, api=1)
    scale(cluster, outdated, api=3, web=4)
    assert healed(cluster) == {"api:1": 3, "web:1": 4}


@pytest.mark.long
def test_a_count_is_not_applied_to_a_version_that_replicates_the_service() -> None:
    cluster, first, outdated = divided(shop("1", replicas=1))
    assert cluster.deploy(first, database(Partition.HOLD), new_data=True).error is None
    cluster.run(20.0)
    scale(cluster, outdated, web=0)
    cluster.heal()
    converge(cluster)
    assert state_on(first).services["web"].replicas == 1


@pytest.mark.long
def test_a_stopped_service_does_not_start_even_briefly_when_an_outdated_node_returns() -> None:
    cluster, first, outdated = divided(shop("1"))
    cluster.answer(first, "stop", {"app": "shop", "services": ["api"]})
    for count in (1, 2, 4):
        scale(cluster, outdated, web=count)
    starts = Starts(cluster)
    assert healed(cluster) == {"web:1": 4}
    assert starts.on(cluster.hosts) <= {"web:1"}


@pytest.mark.long
def test_a_restart_on_an_outdated_node_restarts_only_its_service_on_the_other_hosts() -> None:
    cluster, first, outdated = divided(shop("1"))
    settled(cluster, shop("2"), first)
    cluster.answer(outdated, "restart", {"app": "shop", "service": "web"})
    own = [each for host in cluster.hosts[:2] for each in host.engine.present(cluster.clock.now)]
    assert healed(cluster) == {"api:2": 3, "web:2": 3}
    after = cluster.started()
    restarted = {(each.labels.slot[:3], after[each.id] > each.started_at_s) for each in own if each.id in after}
    assert restarted == {("api", False), ("web", True)}


@pytest.mark.long
def test_a_deploy_replaces_an_earlier_command_and_keeps_a_later_one_whichever_side_has_it() -> None:
    cluster, first, outdated = divided(shop("1"))
    scale(cluster, first, api=1)
    assert cluster.deploy(outdated, shop("2")).error is None
    cluster.run(5.0)
    scale(cluster, first, web=2)
    assert healed(cluster) == {"api:2": 3, "web:2": 2}


@pytest.mark.long
def test_a_rollback_on_an_outdated_node_changes_nothing_of_a_version_that_it_has_missed() -> None:
    cluster = settled(settled(cluster_of(3, 1), shop("0", replicas=4)), shop("1"))
    cut_off(cluster, cluster.hosts[2], lambda: settled(cluster, shop("2")))
    cluster.answer(cluster.hosts[2], "rollback", {"app": "shop"})
    assert healed(cluster) == {"api:2": 3, "web:2": 3}


@pytest.mark.long
def test_a_rollback_just_after_a_boot_undoes_the_newest_version() -> None:
    cluster = settled(settled(cluster_of(3, 1), shop("0")), shop("1"))
    just_booted(cluster, cluster.hosts[2], lambda: settled(cluster, shop("2")))
    cluster.answer(cluster.hosts[2], "rollback", {"app": "shop"})
    assert healed(cluster) == {"api:1": 3, "web:1": 3}


@pytest.mark.long
def test_commands_on_a_node_that_has_missed_a_rollback_do_not_undo_it() -> None:
    cluster = settled(settled(cluster_of(3, 1), shop("1")), shop("2"))
    cut_off(cluster, cluster.hosts[2], lambda: cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"}))
    for count in (1, 2, 4):
        scale(cluster, cluster.hosts[2], web=count)
    assert healed(cluster) == {"api:1": 3, "web:1": 4}


@pytest.mark.long
def test_a_rollback_undoes_a_count_that_both_sides_had_set() -> None:
    cluster = settled(settled(cluster_of(3, 1), shop("1")), shop("2"))
    cut_off(cluster, cluster.hosts[2], lambda: [scale(cluster, cluster.hosts[0], web=count) for count in (1, 4)])
    scale(cluster, cluster.hosts[2], web=4)
    assert healed(cluster) == {"api:2": 3, "web:2": 4}
    cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert healed(cluster) == {"api:1": 3, "web:1": 3}


@pytest.mark.long
def test_commands_on_an_outdated_node_do_not_bring_back_the_old_value_of_a_secret() -> None:
    cluster = secrets.using(3, 1, secrets.SHOP)
    first, _, outdated = cluster.hosts
    cut_off(cluster, outdated, lambda: secrets.put(cluster, b"second"))
    for count in (1, 2, 4):
        scale(cluster, outdated, web=count)
    cluster.run(30.0)
    cluster.heal()
    assert not cluster.run_until(lambda: state_on(first).services["web"].files[0].payload.data != b"second", 60.0, 0.02)
    assert secrets.values(cluster) == [b"second"] * 4


@pytest.mark.long
def test_a_replica_that_an_outdated_node_adds_does_not_replace_the_one_with_older_data() -> None:
    unused = shop("1", replicas=0, mounts=(backups.VOLUME,), partition=backups.DB.partition)
    cluster, first, outdated = divided(unused)
    scale(cluster, first, api=4)
    scale(cluster, first, web=1)
    cluster.run(20.0)
    home = cluster.running("web/1")
    scale(cluster, outdated, web=1)
    assert len(cluster.running()["web/1"]) == 2
    healed(cluster)
    assert cluster.running("web/1") == home


@pytest.mark.long
def test_a_count_for_a_service_without_data_is_not_applied_to_a_version_with_data() -> None:
    cluster, first, outdated = divided(shop("1", replicas=1))
    with_data = shop("2", replicas=1, mounts=(backups.VOLUME,), partition=backups.DB.partition)
    cluster.answer(first, "deploy", {"spec": to_json(with_data), "new_data": True})
    cluster.run(20.0)
    scale(cluster, outdated, web=3)
    scale(cluster, outdated, api=4)
    assert healed(cluster) == {"api:2": 4, "web:2": 1}


@pytest.mark.long
def test_a_restore_on_an_outdated_node_does_not_bring_back_its_backup_settings() -> None:
    site = backups.Site(backups.shop(backups.on(backups.DB, "n2"), keep=Retention(last=1)))
    cluster, (first, _, outdated) = site.cluster, site.cluster.hosts
    site.backup()
    newer = backups.shop(backups.on(backups.DB, "n2"), keep=Retention(last=30))
    cut_off(cluster, outdated, lambda: cluster.answer(first, "deploy", {"spec": to_json(newer)}))
    site.restore(outdated)
    cluster.run(30.0)
    healed(cluster)
    assert state_on(first).spec.backup == replace(newer.backup, secret=state_on(first).spec.backup.secret)
    assert [slot for slot, _ in site.starts] == ["db/1"]


# New data


def refusal(cluster: Cluster, host: Host, *services: Service, name: str = "shop", **flags: object) -> str:
    """Deploy as the CLI does. Return the error's message, or an empty string."""
    for service in services:
        cluster.registry.push(service.image, make_image(service.image, Origin.PUBLIC))
    artifacts = LocalArtifacts(lambda node, ticket, blob: None, lambda line: None)
    try:
        cluster.operator(host).deploy({"spec": to_json(Spec(name, services)), **flags}, artifacts)
    except CommandError as error:
        return error.message
    return ""


def missing_the_first_deploy(count: int, absent: int) -> Cluster:
    """Return a cluster whose only live hosts were down while the others ran a database."""
    cluster = cluster_of(count, 1)
    for host in cluster.hosts[:absent]:
        cluster.kill(host)
    cluster.run(20.0)
    assert not refusal(cluster, cluster.hosts[-1], backups.DB, new_data=True)
    cluster.run(10.0)
    for host in cluster.hosts[absent:]:
        cluster.kill(host)
    for host in cluster.hosts[:absent]:
        cluster.start(host)
    return cluster


@pytest.mark.parametrize("absent", [1, long(2)])
def test_hosts_that_have_missed_the_first_deploy_create_data_only_with_the_flag(absent: int) -> None:
    cluster = missing_the_first_deploy(3, absent)
    host = cluster.hosts[0]
    assert "n0 may have missed a deploy" in refusal(cluster, host, backups.DB)
    cluster.restart(host)
    cluster.run(120.0)
    assert "n0 may have missed a deploy" in refusal(cluster, host, backups.DB, dry_run=True)
    assert "may have missed" in str(cluster.deploy(host, Spec("shop", (backups.BARE,))).error)
    assert not host.agent.deployments
    assert not refusal(cluster, host, backups.DB, new_data=True)


@pytest.mark.long
def test_the_volume_of_an_image_is_new_data_unless_it_is_a_cache() -> None:
    cluster = missing_the_first_deploy(2, 1)
    cluster.registry.volumes["db"] = ("/data",)
    database, web = Service("db", image="db"), Service("web", image="web")
    assert "cannot create the data of db," in refusal(cluster, cluster.hosts[0], database, web)
    assert not refusal(cluster, cluster.hosts[0], as_cache(database), web)


@pytest.mark.long
def test_a_node_that_was_cut_off_creates_no_data_until_it_has_caught_up() -> None:
    cluster = cluster_of(3, 1)
    first, second, outdated = cluster.hosts
    cut_off(cluster, outdated, lambda: None)
    assert "n2 may have missed a deploy" in refusal(cluster, outdated, backups.DB)
    cluster.heal()
    assert cluster.run_until(cluster.sees_all, 60.0)
    cluster.kill(second)
    cluster.run(20.0)
    cluster.restart(outdated)
    cluster.run(10.0)
    assert not refusal(cluster, outdated, backups.DB), f"{first.name} has seen the host that is down"


@pytest.mark.long
def test_the_last_host_deploys_a_known_application_but_adds_no_data_that_a_down_member_may_have() -> None:
    cluster = cluster_of(2, 1)
    last, other = cluster.hosts
    assert not refusal(cluster, last, backups.DB)
    cluster.run(10.0)
    cluster.kill(other)
    cluster.run(20.0)
    more = replace(backups.DB, name="more", mounts=(Mount(MountType.VOLUME, "more", "/data"),))
    assert not refusal(cluster, last, replace(backups.DB, image="db:2"), backups.WEB)
    assert "shop was on hosts that are down (n1)" in refusal(cluster, last, backups.DB, more)
    cluster.answer(last, "expel", {"node": other.name})
    assert not refusal(cluster, last, backups.DB, more)


def test_a_single_host_creates_data_right_after_its_start() -> None:
    cluster = cluster_of(1, 1)
    cluster.restart(cluster.hosts[0])
    assert not refusal(cluster, cluster.hosts[0], backups.DB)


# One-off containers


@pytest.mark.long
def test_a_node_on_hold_neither_runs_a_container_nor_restores_until_it_may_work_alone() -> None:
    site = backups.Site(backups.shop(backups.on(backups.DB, "n2")))
    cluster, host = site.cluster, site.cluster.hosts[2]
    site.backup()
    held(cluster, host, lambda: None)
    assert "the node is on hold" in Run(cluster, host, "db").error
    with pytest.raises(CommandError, match="the node is on hold"):
        site.restore(host)
    cluster.answer(host, "join", {"work_alone": True})
    assert Run(cluster, host, "db").start().node is host


REPORTS = Mount(MountType.VOLUME, "reports", "/reports")
TOOL = Service("tool", "tool", mounts=(REPORTS,), partition=Partition.HOLD)


def run_tool(cluster: Cluster, host: Host, tool: Service = TOOL, **flags: object) -> Run:
    run = Run(cluster, host, "tool", spec=to_json(Spec("shop", (tool,))), **flags)
    if not run.error:
        run.start().cancel()
        cluster.run(15.0)
    return run


@pytest.mark.long
def test_a_volume_that_only_runs_use_has_a_home_that_a_later_deploy_follows() -> None:
    cluster = settled(cluster_of(3, 1), shop("1"))
    home = run_tool(cluster, cluster.hosts[0]).node
    first, second = (host for host in cluster.hosts if host is not home)
    assert {run_tool(cluster, host, backups.on(TOOL, first.name)).node for host in cluster.hosts} == {home}
    assert "reports of shop" in str(cluster.command(home, "leave", {}).error)
    cluster.kill(home)
    cluster.run(20.0)
    assert f"its data in reports is on {home.name}, which is down" in run_tool(cluster, first).error
    moved = run_tool(cluster, first, new_data=True).node
    cluster.start(home)
    cluster.run(20.0)
    assert run_tool(cluster, home).node is moved
    settled(cluster, replace(shop("1"), services=(*shop("1").services, TOOL)), second)
    assert cluster.running("tool/1") == {"tool/1": [moved.name]}


@pytest.mark.long
def test_the_first_run_creates_no_data_that_a_down_member_may_have() -> None:
    cluster, _, outdated = divided(shop("1"))
    assert "cannot create the data of tool" in run_tool(cluster, outdated).error
    assert run_tool(cluster, outdated, new_data=True).node is outdated


@pytest.mark.long
def test_the_home_of_such_a_volume_stays_a_member() -> None:
    cluster = settled(cluster_of(3, 1), replace(shop("1"), resilience=1))
    first, _, home = cluster.hosts
    run_tool(cluster, first, backups.on(TOOL, home.name))
    settled(cluster, Spec("shop", (backups.on(Service("web", "web"), first.name),), 1))
    cluster.run(90.0)
    assert run_tool(cluster, first).node is home
