"""Records simulated clusters of the releases before 0.17: ``python simulating.py DIRECTORY``.

``making`` runs this file in a checkout of a commit whose simulator had those releases, so it imports that
commit's code. Each recipe forms a cluster of one release. Its hosts are saved while their containers run.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from saving import recording_of, write
from simulations.releases.release import format_of

from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Mount, MountType, Partition, RestartCondition, RestartPolicy, Service, Spec
from simulations.cluster import Cluster
from simulations.content.placeholders import with_files
from simulations.faults.replication import OFTEN
from simulations.host import WALL_S
from tests.simulations.backups.test_backups import SETTINGS
from tests.simulations.images.test_content import ONE
from tests.simulations.replicated import VOLUME, database
from tests.simulations.replication.test_data_coverage import compose
from tests.simulations.support import deployed, is_whole

HOLD, FAILOVER = Partition.HOLD, Partition.FAILOVER
ANONYMOUS = Mount(MountType.VOLUME, "", "/data")
DB, WEB = Service("db", image="db", mounts=(VOLUME,), partition=HOLD), Service("web", image="web")
REPLICATED = replace(DB, partition=FAILOVER, replicate=OFTEN)
DAY_S = 86_400


def formed(release: str, count: int = 3, **options: Any) -> Cluster:
    cluster = Cluster(count, seed=0, has_private_networks=release != "0.1.0", **options)
    for host in cluster.hosts:
        host.release = release
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(5.0)
    return cluster


def deploy(cluster: Cluster, spec: Spec) -> Cluster:
    """Deploy ``spec``, and wait until it runs and its data has been copied."""
    deployed(cluster, cluster.hosts[0], spec)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0], spec.name), 60.0, 1.0), spec.name
    cluster.run(20.0)
    return cluster


def ask(cluster: Cluster, operation: str, app: str = "shop") -> Cluster:
    cluster.answer(cluster.hosts[0], operation, {"app": app})
    cluster.run(30.0)
    return cluster


def applications(release: str) -> Cluster:
    """An application for each format that the release writes."""
    cluster, format = formed(release), format_of(release)
    web = replace(WEB, replicas=3)
    if format >= 2:
        cluster.transfer_service.give(cluster.hosts[0], web.image, ONE)
        web = with_files(replace(web, pin=ONE))
    deploy(cluster, Spec("shop", (DB, web, Service("cache", image="cache", mounts=(ANONYMOUS,)))))
    if format >= 6:
        for host in cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=0))
        job = Service("job", image="job", restart=RestartPolicy(RestartCondition.NONE), schedule="0 3 * * *")
        ask(deploy(cluster, Spec("saved", (replace(DB, name="saved"),), backup=SETTINGS)), "backup", "saved")
        deploy(cluster, Spec("copied", (replace(REPLICATED, name="copied"),)))
        deploy(cluster, Spec("scheduled", (replace(DB, name="scheduled"), job)))
    if format >= 7:
        deploy(cluster, Spec("grouped", (replace(REPLICATED, name="grouped", group="rows"),)))
    if format >= 8:
        deploy(cluster, Spec("confined", (replace(DB, name="confined", is_confined=True),)))
    return cluster


def separate_groups(mount: Mount, release: str) -> Cluster:
    db = replace(REPLICATED, mounts=(replace(VOLUME, source="db"),))
    web = replace(REPLICATED, name="web", image="web", mounts=(mount,))
    return deploy(formed(release), Spec("shop", (db, web)))


def future_backups(release: str) -> Cluster:
    """The first of three backups was made while the clock was 400 days ahead."""
    cluster = deploy(formed(release, 1), Spec("shop", (DB,), backup=SETTINGS))
    for day in (400, 2, 3):
        cluster.hosts[0].wall_skew_s = (WALL_S // DAY_S + day + 0.5) * DAY_S - WALL_S - cluster.clock.now
        ask(cluster, "backup")
    return cluster


def removed_trial(release: str) -> Cluster:
    """The third host has the replicated data of a removed application."""
    db = replace(DB, replicate=OFTEN, constraints=(Constraint("node.hostname", True, "n2"),))
    return ask(deploy(formed(release), Spec("shop", (db,))), "remove")


def removed_url(release: str) -> Cluster:
    cluster = formed(release)
    added = cluster.answer(cluster.hosts[0], "add_receiver", {"url": "https://hooks.test/canary-token"})
    cluster.answer(cluster.hosts[0], "remove_receiver", {"name": added["name"]})
    cluster.run(10.0)
    return cluster


def removed_replicated(release: str) -> Cluster:
    path = Mount(MountType.BIND, "/srv/shop/files", "/files")
    return ask(deploy(formed(release, 2), database(HOLD, mounts=(VOLUME, path))), "remove")


def nested_paths(names: str, release: str) -> Cluster:
    """The path of the second service in ``names`` is inside that of the first."""
    (service,) = database(HOLD).services
    paths = sorted(zip(names, ("/srv/lib", "/srv/lib/new"), strict=True))
    services = (replace(service, name=name, mounts=(Mount(MountType.BIND, path, "/data"),)) for name, path in paths)
    return deploy(formed(release, 1), Spec("shop", tuple(services)))


def dropped_path(release: str) -> Cluster:
    """A store has a path whose mount was removed so long ago that no spec has it."""
    cluster = formed(release, 1, changes_per_epoch=10)
    deploy(cluster, database(HOLD, mounts=(VOLUME, Mount(MountType.BIND, "/srv/dropped", "/dropped"))))
    for number in range(25):
        idle = Service(f"idle{number}", image="img", replicas=0)
        cluster.deploy(cluster.hosts[0], Spec("shop", (*database(HOLD).services, idle)))
        cluster.run(3.0)
    return cluster


def two_volumes(release: str) -> Cluster:
    return deploy(formed(release), database(HOLD, mounts=(VOLUME, Mount(MountType.VOLUME, "uploads", "/uploads"))))


def recipes() -> Iterator[tuple[str, str, Callable[[str], Cluster]]]:
    for release in ("0.1.0", "0.2.0", "0.14.0", "0.15.0", "0.16.0"):
        yield release, "applications", applications
    for release in ("0.14.0", "0.15.0"):
        yield release, "removed-replicated", removed_replicated
    yield "0.14.0", "groups-named", partial(separate_groups, replace(VOLUME, source="web"))
    yield "0.14.0", "groups-anonymous", partial(separate_groups, ANONYMOUS)
    yield "0.14.0", "volume-driver", lambda release: deploy(formed(release), compose(db=["data:/data", "far:/far"]))
    yield "0.14.0", "nested-ab", partial(nested_paths, "ab")
    yield "0.14.0", "nested-ba", partial(nested_paths, "ba")
    yield "0.14.0", "dropped-path", dropped_path
    yield "0.14.0", "two-volumes", two_volumes
    yield "0.14.0", "dropped-volume", lambda release: deploy(two_volumes(release), database(HOLD))
    yield "0.15.0", "removed-url", removed_url
    yield "0.15.0", "replicated", lambda release: deploy(formed(release), Spec("shop", (REPLICATED, WEB)))
    yield "0.15.0", "stopped", lambda release: ask(deploy(formed(release, 1), Spec("shop", (DB, WEB))), "stop")
    yield "0.15.0", "removed", lambda release: ask(deploy(formed(release, 1), Spec("shop", (DB, WEB))), "remove")
    yield "0.16.0", "future-backups", future_backups
    yield "0.16.0", "removed-trial", removed_trial
    yield "0.16.0", "database", lambda release: deploy(formed(release, 1), Spec("shop", (DB,)))


def main(directory: str) -> None:
    for release, name, recipe in recipes():
        write(recording_of(recipe(release)), Path(directory, release, "simulated", f"{name}.json.xz"))


if __name__ == "__main__":
    main(*sys.argv[1:])
