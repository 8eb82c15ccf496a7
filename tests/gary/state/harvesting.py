"""Records clusters with each feature in use, from a release's own simulations: ``python harvesting.py DIRECTORY``.

``making`` runs this file in a checkout of the release. A cluster is saved at the end of its test, or at the first
moment that a condition holds. The recording also has what is ``observed`` when the release itself starts on it.
Recordings that exist are left alone.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from observing import observed
from saving import recording_of, write

from gary.core.io import data_requests
from simulations.cluster import Cluster
from tests.gary.state import simulated

Moment = Callable[[Cluster], bool]
Recipe = tuple[str, str, Moment | None]
"""A file in ``tests/simulations``, a part of the name of its test, and the moment."""


def when(condition: Callable[..., object]) -> Moment:
    """The first moment at which the state of any deployment meets ``condition``."""
    return lambda cluster: any(condition(each.state) for h in cluster.live() for each in h.agent.deployments.values())


def has_record(prefix: str) -> Moment:
    def names(host) -> list[str]:
        return [name for table in host.storage.load().records.values() for name in table]

    return lambda cluster: any(name.startswith(prefix) for host in cluster.hosts for name in names(host))


def has_label(name: str) -> Moment:
    return when(lambda state: any(name in dict(each.service_labels) for each in state.services.values()))


def is_drilling(state) -> bool:
    return bool(state.drill and any(record.done for record in state.restores))


def before_upgrade(cluster: Cluster, is_stopping: bool = False) -> bool:
    """The test is about to replace the first agent of an even earlier release."""
    return is_stopping and any(host.release for host in cluster.hosts) and when(lambda state: state.specs)(cluster)


RECIPES: dict[str, Recipe] = {
    "drill": (
        "drills/test_drills",
        "a_kept_drill",
        when(is_drilling),
    ),
    "duplicate": ("backups/test_duplicates", "a_second_restore_refreshes", None),
    "deployed-duplicate": ("backups/test_duplicates", "a_duplicate_starts_on_the_data", None),
    "dump": ("backups/test_dumps", "a_recipe_is_loaded", None),
    "restoring": ("backups/test_duplicates", "a_restore_that_has_begun", when(lambda state: state.restores)),
    "restored-jobs": ("backups/test_restored_jobs", "a_new_cluster_repeats_no_migration", None),
    "replicated-backup": ("backups/test_replicated_backups", "a_backup_stops_nothing", None),
    "preview": ("access/test_previews", "no_operation_reaches_production", None),
    "grants": ("access/test_shared_grants", "a_revocation_keeps", None),
    "external-secret": ("access/test_external_secrets", "a_new_value_replaces", None),
    "purging": ("volumes/test_removing_volumes", "old_copies_go_too", has_record("purge/")),
    "removed": ("volumes/test_removing_volumes", "old_copies_go_too", has_record("homes/")),
    "moving": ("volumes/test_moves", "a_service_moves_with_its_data", when(lambda state: state.receives)),
    "anonymous-volume": ("volumes/test_anonymous_volumes", "a_move_takes_the_home_along", None),
    "borrowed": ("volumes/test_borrowed_data", "a_running_reader_follows", None),
    "edits": ("volumes/test_edits", "a_path_follows_the_users_copy", None),
    "ties": ("volumes/test_ties", "a_cache_is_filled", None),
    "run-volume": ("containers/test_one_offs", "a_service_that_is_not_deployed", None),
    "restarting": ("containers/test_kept_containers", "a_restart_takes_one", has_label("gary.restart")),
    "restarted": ("containers/test_kept_containers", "a_sidecar_restarts_once", None),
    "stopped": ("containers/test_one_offs", "a_stopped_service_runs_at", None),
    "stopped-by-hand": ("containers/test_stopped_by_hand", "a_stop_ends_and_the_next", None),
    "schedule": ("containers/test_schedules", "a_deploy_runs_nothing", None),
    "memory": ("containers/test_measured_memory", "databases_are_spread", None),
    "failed-update": ("deploy/test_bad_releases", "a_crash_in_the_first_seconds", None),
    "merged-commands": ("deploy/test_outdated_nodes", "commands_on_two_sides", None),
    "proxy": ("networks/test_proxies", "the_socket_lists_the_healthy", None),
    "floating-address": ("networks/test_floating_addresses", "a_second_replica_serves", None),
    "loopback": ("nodes/test_loopback_hosts", "it_first_starts", None),
    "earlier-ties": ("volumes/test_ties", "a_spec_of_0_17_stays_apart", before_upgrade),
    "earlier-anonymous-volume": ("volumes/test_anonymous_volumes", "gets_the_rule_at_the_upgrade", before_upgrade),
    "earlier-system-path": ("volumes/test_host_directories", "gets_its_home_at_the_upgrade", before_upgrade),
    "earlier-two-writers": ("volumes/test_host_directories", "leaves_two_writers", before_upgrade),
    "earlier-replicated-path": ("volumes/test_host_directories", "adds_no_directory", before_upgrade),
    "earlier-secret": ("access/test_external_secrets", "an_unused_secret_from_the_previous", before_upgrade),
    "format-1-stopped": ("upgrades/test_format_floor", "was_stopped_before_the_upgrade", before_upgrade),
    "format-1-unhealthy": ("upgrades/test_format_floor", "whose_host_is_lost_during", before_upgrade),
}


class ReachedError(BaseException):
    pass


class Harvest:
    def __init__(self, directory: Path, recipes: Mapping[str, Recipe]) -> None:
        self._directory, self._recipes = directory, recipes
        self._names: dict[pytest.Item, str] = {}

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for name, (file, test, _) in self._recipes.items():
            self._names[next(item for item in items if f"{file}.py" in item.nodeid and test in item.name)] = name
        items[:] = self._names

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item):
        clusters, run, kill, moment = [], Cluster.run, Cluster.kill, self._recipes[self._names[item]][2]

        def watched_run(cluster: Cluster, seconds: float) -> None:
            clusters.append(cluster)
            while moment and seconds > 0.2:
                watched_run(cluster, 0.2)
                seconds -= 0.2
            run(cluster, seconds)
            if moment and moment(cluster):
                raise ReachedError

        def watched_kill(cluster: Cluster, host, **options) -> None:
            if moment is before_upgrade and before_upgrade(cluster, is_stopping=True):
                raise ReachedError
            kill(cluster, host, **options)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Cluster, "run", watched_run)
            patch.setattr(Cluster, "kill", watched_kill)
            try:
                yield
                assert moment is None, "the moment never came"
            except ReachedError:
                pass
        self._save(clusters[-1], self._names[item])

    def _save(self, cluster: Cluster, name: str) -> None:
        recording = recording_of(cluster)
        write(recording, simulated.HERE / "harvest" / "simulated" / f"{name}.json.xz")
        recording["observed"] = observed(simulated.stopped(f"harvest/{name}"))
        write(recording, self._directory / f"{name}.json.xz")


if __name__ == "__main__":
    simulated._MODULES["gary"] += (data_requests,)
    missing = {name: each for name, each in RECIPES.items() if not Path(sys.argv[1], f"{name}.json.xz").exists()}
    files = sorted({f"tests/simulations/{file}.py" for file, _, _ in missing.values()})
    sys.exit(pytest.main(["-q", "--tb=short", *files], plugins=[Harvest(Path(sys.argv[1]), missing)]))
