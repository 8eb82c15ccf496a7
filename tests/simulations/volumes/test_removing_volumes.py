"""``gary remove --volumes`` deletes an application's data on every host, and nothing else."""

from __future__ import annotations

import io
import random
from dataclasses import replace

import pytest

from gary.core.storage.tombstones import Purge
from gary.spec import Constraint, Mode, Mount, MountType, Partition
from tests.simulations.replicated import VOLUME, database
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, cluster_of, is_whole, long, settled, soak

PLAIN = app(1, mounts=(VOLUME,))
SPECS = {"plain": PLAIN, "replicated": database()}


def start(spec=PLAIN, count=4, seed=1):
    return settled(cluster_of(count, seed, has_private_networks=True), spec)


def runs_on(host):
    """Return the runs that have written anything that the host has: volumes, live data and snapshots."""
    stores = host.data.stores.values()
    trees = [*(each.live for each in stores if each.live), *(t for each in stores for _, t in each.snapshots.values())]
    contents = [host.data.contents, *(tree.contents for tree in trees)]
    return {run for each in contents for runs in each.values() for run in runs}


def home_of(cluster):
    (name,) = cluster.running()["web/1"]
    return next(host for host in cluster.hosts if host.name == name)


def purge(cluster, host, **arguments):
    return cluster.answer(host, "purge", {"app": "shop", "timeout_s": 20, **arguments})


def is_clean(cluster, since_s=float("inf")):
    """Whether no host has data from before ``since_s``, or a purge left to do."""
    is_old = any(run.started_s < since_s for host in cluster.hosts for run in runs_on(host))
    return not is_old and not any(host.agent.here.tombstones.purges for host in cluster.hosts)


def others(cluster, host):
    return [each for each in cluster.hosts if each is not host]


@pytest.mark.parametrize("kind", ["plain", long("replicated")])
def test_the_command_lists_the_data_and_deletes_it_only_with_consent(kind):
    cluster = start(SPECS[kind])
    home, errors = home_of(cluster), io.StringIO()
    assert run_gary(cluster, cluster.hosts[3], "remove", "shop", "--volumes", errors=errors)[0] == 5
    data = "shop_data" if kind == "plain" else "the replicated data and snapshots in shop@"
    assert f"to delete on {home.name}: {data}" in errors.getvalue()
    assert is_whole(cluster, home)
    assert run_gary(cluster, cluster.hosts[3], "remove", "shop", "--volumes", "--yes") == (
        0,
        "removed shop and the listed data\n",
    )
    assert not any(host.data.contents or host.data.stores for host in cluster.hosts)
    cluster.run(5.0)
    assert is_clean(cluster)
    assert not any(host.agent.here.retained_data.deployments for host in cluster.hosts)


@pytest.mark.long
def test_old_copies_go_too_also_after_a_plain_removal():
    cluster = start()
    first = home_of(cluster)
    cluster.answer(first, "move", {"app": "shop", "slot": "web/1", "to": others(cluster, first)[0].name})
    cluster.run(30.0)
    assert sum(bool(runs_on(host)) for host in cluster.hosts) == 2
    cluster.answer(first, "remove", {"app": "shop"})
    cluster.run(10.0)
    assert len(purge(cluster, cluster.hosts[3])["hosts"]) == 2
    assert cluster.run_until(lambda: is_clean(cluster), 10.0)
    assert "no such deployment" in cluster.command(first, "purge", {"app": "blog"}).error["error"]["message"]


@pytest.mark.long
def test_named_external_and_shared_volumes_and_bind_mounts_stay():
    on_first = {"constraints": (Constraint("node.hostname", True, "n0"),)}
    lent, guarded = (Mount(MountType.VOLUME, name, f"/{name}") for name in ("lent", "guarded"))
    mounts = (VOLUME, lent, Mount(MountType.VOLUME, "named", "/named", external_name="photos"))
    cluster = start(app(1, mounts=(*mounts, guarded), **on_first), count=2)
    first = cluster.hosts[0]
    settled(cluster, app(1, mounts=(*mounts, replace(guarded, source="", external_name="shop_guarded")), **on_first))
    borrowed = replace(lent, source="", external_name="shop_lent", read_only=True)
    settled(cluster, app(1, name="blog", mounts=(borrowed,), **on_first))
    cluster.answer(first, "stop", {"app": "blog"})
    cluster.run(5.0)
    first.data.contents["/srv/x"] = first.data.contents["shop_data"]
    (row,) = purge(cluster, first)["hosts"]
    assert (row["names"], sorted(row["kept"])) == (["shop_data"], ["photos", "shop_guarded", "shop_lent"])
    assert sorted(first.data.contents) == ["/srv/x", "photos", "shop_guarded", "shop_lent"]


def remove_with_volumes(cluster, name):
    code, output = run_gary(cluster, cluster.hosts[0], "remove", name, "-v", "--yes", errors=(errors := io.StringIO()))
    assert code == 0, errors.getvalue()
    return errors.getvalue() + output


@pytest.mark.long
@pytest.mark.parametrize("is_removed", [False, True])
def test_data_that_gary_has_not_created_is_listed_as_kept(is_removed):
    mounts = (VOLUME, Mount(MountType.BIND, "/srv/files", "/files"))
    cluster = start(app(1, mounts=mounts, partition=Partition.HOLD if is_removed else Partition.HEAL), count=1)
    (host,) = cluster.hosts
    host.data.owners["shop_data"] = ""  # As after a take-over from Compose.
    host.data.contents["data"] = host.data.contents["shop_data"]
    if is_removed:
        cluster.answer(host, "remove", {"app": "shop"})
        cluster.run(10.0)
    assert remove_with_volumes(cluster, "shop").splitlines() == [
        "kept on n0: /srv/files (it is a bind mount)",
        "kept on n0: shop_data (Gary has not created it for this application)",
        "removed shop",
    ]
    assert host.data.contents["shop_data"]


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"partition": Partition.HEAL}, {"mode": Mode.GLOBAL}], ids=["heal", "global"])
def test_data_of_which_a_plain_removal_leaves_no_record_is_not_called_deleted(settings):
    cluster = start(app(1, mounts=(VOLUME,), **settings), count=1)
    (host,) = cluster.hosts
    host.data.owners["shop_data"] = ""  # As after a take-over from Compose.
    cluster.answer(host, "remove", {"app": "shop"})
    cluster.run(10.0)
    assert remove_with_volumes(cluster, "shop") == "no host has data of shop to delete\nremoved shop\n"
    assert host.data.contents["shop_data"]


@pytest.mark.long
@pytest.mark.parametrize("partition", [Partition.HEAL, Partition.HOLD])
def test_a_volume_that_was_kept_for_another_application_can_be_removed_later(partition):
    cluster = start(app(1, mounts=(VOLUME,), partition=partition), count=1)
    (host,), borrowed = cluster.hosts, replace(VOLUME, source="", external_name="shop_data")
    settled(cluster, app(1, name="blog", mounts=(borrowed,), partition=partition))
    assert "kept on n0: shop_data (another application" in remove_with_volumes(cluster, "shop")
    cluster.answer(host, "remove", {"app": "blog"})
    cluster.run(10.0)
    if partition is Partition.HEAL:
        assert remove_with_volumes(cluster, "shop") == "to delete on n0: shop_data\nremoved shop and the listed data\n"
    else:  # A later deploy of blog would continue with that volume.
        error = cluster.command(host, "purge", {"app": "shop"}).error["error"]
        assert "shop_data on n0 (another application" in error["message"]
        assert "gary volumes --remove shop_data" in error["hint"]


@pytest.mark.long
def test_replicated_data_that_must_stay_is_exported_first():
    cluster = start(database(mounts=(replace(VOLUME, external_name="photos"),)), count=3)
    first = cluster.hosts[0]
    assert (
        "replicated storage also has photos"
        in cluster.command(first, "purge", {"app": "shop"}).error["error"]["message"]
    )
    cluster.answer(first, "remove", {"app": "shop"})
    cluster.run(10.0)
    cluster.answer(first, "export_data", {"application": "shop"})
    purge(cluster, first)
    assert not any(host.data.stores for host in cluster.hosts)
    assert any(host.data.contents.get("photos") for host in cluster.hosts)


@pytest.mark.long
def test_consent_for_one_application_does_not_delete_the_next():
    cluster = start(count=2)
    first = cluster.hosts[0]
    expected = purge(cluster, first, dry_run=True)["instances"]
    cluster.answer(first, "remove", {"app": "shop"})
    settled(cluster, PLAIN)
    assert (
        "meanwhile" in cluster.command(first, "purge", {"app": "shop", "expected": expected}).error["error"]["message"]
    )
    assert is_whole(cluster, first)


@pytest.mark.long
@pytest.mark.parametrize("kind", SPECS)
@pytest.mark.parametrize("absence", ["power", "partition"])
def test_a_home_that_returns_deletes_its_data_and_a_later_deploy_keeps_its_own(kind, absence):
    cluster = start(SPECS[kind])
    home = home_of(cluster)
    first, *_, last = others(cluster, home)
    (cluster.kill if absence == "power" else cluster.cut)(home)
    cluster.run(20.0)
    assert purge(cluster, first)["pending"] == [home.name]
    cluster.restart(first)
    cluster.run(10.0)
    deployed_s = cluster.clock.now
    settled(cluster, SPECS[kind], last)
    written = {run for host in others(cluster, home) for run in runs_on(host)}
    assert written
    cluster.start(home) if absence == "power" else cluster.heal()
    assert cluster.run_until(lambda: is_clean(cluster, deployed_s), 90.0, 1.0)
    cluster.run(30.0)
    assert is_whole(cluster, last)
    assert {run[:3] for run in runs_on(home_of(cluster))} == {run[:3] for run in written}


@pytest.mark.long
@pytest.mark.parametrize("later", ["running", "removed"])
def test_a_late_purge_leaves_the_data_of_a_later_deploy(later):
    """The only node that knows that the home has yet to answer is away during the later deploy."""
    cluster = start(replace(PLAIN, resilience=2), count=2)
    home = home_of(cluster)
    (other,) = others(cluster, home)
    instances = purge(cluster, other)["instances"]
    cluster.restart(home)
    cluster.run(10.0)
    settled(cluster, app(1, mounts=(VOLUME,), constraints=(Constraint("node.hostname", True, home.name),)), other)
    (id,) = other.agent.deployments
    if later != "running":
        cluster.answer(other, "remove", {"app": "shop"})
        cluster.run(10.0)
    cluster.restart(home)
    cluster.run(10.0)
    written = runs_on(home)

    def repeat(agent, now):
        agent.here.tombstones.add_purge(id, Purge(frozenset(instances), hosts=frozenset([home.node])))
        agent.here.advance_purges()
        return agent.here.take_effects()

    cluster.act(other, repeat)
    assert cluster.run_until(lambda: not other.agent.here.tombstones.purges, 30.0)
    assert runs_on(home) == written != set()


@pytest.mark.long
def test_a_host_that_fails_during_the_purge_brings_no_data_into_the_next_deploy():
    cluster = start()
    home = home_of(cluster)
    first, *rest = others(cluster, home)
    id = first.agent.here.enrolment.id_of("shop")
    cluster.post(first, "purge", {"app": "shop", "timeout_s": 5})
    assert cluster.run_until(lambda: id in first.agent.here.tombstones.purges, 5.0, 0.0001)
    cluster.cut(home)
    cluster.run(30.0)
    assert all(host.agent.here.tombstones.awaits(id, home.node) for host in (first, *rest))
    deployed_s = cluster.clock.now
    assert cluster.deploy(rest[0], PLAIN, new_data=True).error is None
    cluster.heal()
    assert cluster.run_until(lambda: is_clean(cluster, deployed_s) and is_whole(cluster, first), 150.0, 1.0)


@pytest.mark.parametrize("seed", [*map(long, range(2)), *map(soak, range(2, 40))])
def test_random_faults_during_a_purge_leave_exactly_the_later_deploys_data(seed):
    rng = random.Random(seed)
    spec = SPECS[rng.choice(sorted(SPECS))]
    cluster = start(spec, seed=seed)
    first = rng.choice(cluster.hosts)
    victim, second = rng.sample(others(cluster, first), 2)
    fault = rng.choice([cluster.kill, cluster.cut, cluster.restart, lambda host: cluster.kill(host, with_host=False)])
    cluster.clock.after(rng.choice([0.0, rng.uniform(0, 0.3)]), lambda: fault(victim))
    cluster.clock.after(rng.uniform(0, 1.0), lambda: cluster.restart(second))
    for _ in range(5):
        if cluster.command(first, "purge", {"app": "shop", "timeout_s": 5}, wait_s=60.0).error is None:
            break
        cluster.run(10.0)
    else:
        pytest.fail("the command never succeeds")
    cluster.run(rng.uniform(0, 30))
    deployed_s = cluster.clock.now
    assert cluster.run_until(lambda: cluster.deploy(first, spec, new_data=True).error is None, 120.0, 5.0)
    cluster.run(rng.choice([0.0, rng.uniform(0, 30)]))
    cluster.heal()
    if victim.agent is None:
        cluster.start(victim)
    cluster.run(rng.uniform(0, 1.0))
    cluster.restart(victim)
    written = {run[:3] for host in cluster.hosts for run in runs_on(host) if run.started_s >= deployed_s}
    assert cluster.run_until(lambda: is_clean(cluster, deployed_s) and is_whole(cluster, first), 150.0, 1.0)
    assert written <= {run[:3] for run in runs_on(home_of(cluster))}
