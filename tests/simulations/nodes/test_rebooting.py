"""``gary setup --reboot`` takes one host at a time, and stops only what its plan names."""

from __future__ import annotations

import io
import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.cli.connection.contexts import Contexts, save_contexts
from gary.runtime.base import ContainerState
from gary.spec import Constraint, Mode, Mount, MountType, Partition, Port, Service, Spec
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from tests.simulations.nodes.rebooted_hosts import RebootedHosts
from tests.simulations.replicated import VOLUME, Replicated
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, is_whole, per_host, settled, soak

pytestmark = pytest.mark.long

DB = Service("db", image="db", mounts=(VOLUME,), partition=Partition.FAILOVER, replicate=OFTEN)
WEB = Service("web", image="img", replicas=2)
FILES = Service("files", image="img", mounts=(Mount(MountType.VOLUME, "files", "/files"),), partition=Partition.HOLD)


@pytest.fixture(autouse=True)
def _no_contexts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


class Watched(RebootedHosts):
    """``starts``: the runs of each slot since the deploy. ``least``: the fewest replicas that each service has had."""

    def __init__(self, *services: Service, hosts: int = 3, boot_s: float = 20.0) -> None:
        self.checked = Replicated(hosts)
        spec = Spec("shop", tuple(sorted(services, key=lambda service: service.name)))
        super().__init__(settled(self.checked.cluster, spec), boot_s)
        self.cluster.run(10.0)
        self.runs: dict[str, set[tuple[str, float]]] = {}
        self.least = {service.name: 99 for service in services}
        self._look()

    def _look(self) -> None:
        now = self.cluster.clock.now
        containers = (each for host in self.cluster.live() for each in host.engine.present(now))
        running = [each for each in containers if each.state is ContainerState.RUNNING]
        for each in running:
            self.runs.setdefault(each.labels.slot, set()).add((each.id, each.started_at_s))
        for name, least in self.least.items():
            self.least[name] = min(least, sum(each.labels.slot.startswith(f"{name}/") for each in running))
        self.cluster.clock.after(0.25, self._look)

    def restarts(self, slot: str) -> int:
        return len(self.runs[slot]) - 1

    def plan(self) -> Any:
        code, output = self.reboot_all("--dry-run", "--json")
        assert code == 0, output
        return json.loads(output)

    def finish(self, *options: str) -> str:
        code, output = self.reboot_all("--yes", *options)
        # The checker takes the stop of a global service on a drained host for a fault.
        violations = [each for each in self.checked.safely.violations if not re.search(r"/[0-9a-f]{32} ", each)]
        assert (code, violations, set(self.records.values())) == (0, [], {""}), output
        assert is_whole(self.cluster, self.cluster.hosts[0])
        return output

    @property
    def rebooted(self) -> list[str]:
        return [line.split()[1] for line in self.log if line.startswith("reboot")]


def drained(cluster: Cluster) -> list[str]:
    return [row["name"] for row in cluster.answer(cluster.live()[0], "nodes")["nodes"] if row["drained"]]


@pytest.mark.parametrize(("count", "boot_s"), [(3, 20.0), soak(3, 100.0), soak(5, 100.0)])
def test_a_database_moves_once_and_the_web_servers_keep_running(count: int, boot_s: float) -> None:
    hosts = Watched(DB, WEB, hosts=count, boot_s=boot_s)
    plan = hosts.plan()
    assert [(row["replica"], row["kind"]) for row in plan["outages"]] == [("shop/db/1", "pause")]
    assert (hosts.log, hosts.records, drained(hosts.cluster)) == ([], {}, [])
    hosts.finish("--run", "patch")
    assert hosts.log == [f"{action} {row['host']}" for row in plan["hosts"] for action in ("patch", "reboot")]
    assert (hosts.restarts("db/1"), hosts.least["web"], drained(hosts.cluster)) == (1, 2, [])
    assert hosts.cluster.running()["db/1"] == [plan["outages"][0]["to"]]
    assert hosts.cluster.running()["web/1"] != hosts.cluster.running()["web/2"]


@pytest.mark.soak
def test_only_the_first_host_s_database_moves_twice_if_every_host_has_one() -> None:
    names = ("db", "db2", "db3")
    hosts = Watched(*(replace(DB, name=name, mounts=(replace(VOLUME, source=name),)) for name in names))
    for name, host in zip(names, hosts.cluster.hosts, strict=True):
        assert run_gary(hosts.cluster, host, "move", f"shop/{name}", "--to", host.name)[0] == 0
    hosts.cluster.run(10.0)
    assert set(per_host(hosts.cluster).values()) == {1}
    before = {name: hosts.restarts(f"{name}/1") for name in names}
    assert "shop/db/1 restarts twice: no host that can take it is free to reboot first." in hosts.finish()
    assert [hosts.restarts(f"{name}/1") - before[name] for name in names] == [2, 1, 1]


@pytest.mark.soak
def test_the_plan_names_what_cannot_leave_its_host_and_the_round_does_not_wait_for_it() -> None:
    one_host = (Constraint("node.hostname", True, "n1"),)
    services = (
        FILES,
        WEB,
        Service("pinned", image="img", constraints=one_host),
        Service("single", image="img", mode=Mode.GLOBAL, constraints=one_host),
        Service("everywhere", image="img", mode=Mode.GLOBAL),
        Service("local", image="img", ports=(Port(80, "tcp", 8080, "127.0.0.1"),)),
    )
    hosts = Watched(*services)
    named = {row["replica"].split("/")[1] for row in hosts.plan()["outages"]}
    output = hosts.finish()
    assert named == {name for name, least in hosts.least.items() if not least} == {"files", "pinned", "single", "local"}
    assert "reboots: its data is not replicated." in output
    assert "shop/single is down while n1 reboots" in output


def test_a_single_host_reboots_with_everything_down() -> None:
    hosts = Watched(FILES, WEB, hosts=1)
    assert [row["replica"] for row in hosts.plan()["outages"]] == ["shop/files/1", "shop/web/1", "shop/web/2"]
    hosts.finish()


@pytest.mark.soak
def test_a_database_with_loopback_ports_returns_to_its_host() -> None:
    hosts = Watched(replace(DB, ports=(Port(80, "tcp", 8080, "127.0.0.1"),)))
    home = hosts.cluster.running()["db/1"]
    assert "shop/db/1 restarts twice: it works with other programs" in hosts.finish()
    assert (hosts.cluster.running()["db/1"], hosts.restarts("db/1")) == (home, 2)


def test_a_failed_command_stops_the_round_and_a_repeated_one_continues() -> None:
    hosts = Watched(DB, WEB)
    first, second, third = (row["host"] for row in hosts.plan()["hosts"])
    hosts.on_command = lambda host: host.name != second
    assert hosts.reboot_all("--yes", "--run", "patch")[0] == 1
    assert (hosts.rebooted, drained(hosts.cluster)) == ([first], [second])
    hosts.on_command = lambda host: True
    assert "already rebooted" in hosts.finish("--run", "patch")
    assert (hosts.rebooted, drained(hosts.cluster), hosts.restarts("db/1")) == ([first, second, third], [], 1)


def test_a_host_that_fails_during_the_command_keeps_the_drained_one_up() -> None:
    hosts = Watched(DB, WEB)

    def lose_another(host: Any) -> bool:
        hosts.cluster.kill(next(other for other in hosts.cluster.hosts if other is not host))
        hosts.cluster.run(20.0)
        return True

    hosts.on_command = lose_another
    code, output = hosts.reboot_all("--yes", "--run", "patch")
    assert (code, hosts.rebooted, " is dead" in output) == (1, [], True), output


@pytest.mark.soak
def test_a_copy_that_does_not_return_stops_the_round_also_when_it_is_repeated() -> None:
    hosts = Watched(DB, WEB)
    hosts.on_boot = hosts.cluster.cut
    for _ in range(2):
        code, output = hosts.reboot_all("--yes", "--timeout", "20")
        assert (code, len(hosts.rebooted), "is not current" in output) == (1, 1, True), output
    hosts.on_boot = lambda host: None
    hosts.cluster.heal()
    hosts.cluster.run(30.0)
    hosts.finish()
    assert sorted(hosts.rebooted) == sorted(host.name for host in hosts.cluster.hosts)


def test_an_outage_that_the_plan_did_not_name_stops_the_round() -> None:
    hosts = Watched(WEB)
    last = hosts.plan()["hosts"][-1]["host"]

    def deploy(host: Any) -> bool:
        settled(hosts.cluster, Spec("late", (replace(FILES, constraints=(Constraint("node.hostname", True, last),)),)))
        return True

    hosts.on_command = deploy
    code, output = hosts.reboot_all("--yes", "--run", "patch")
    assert (code, last in hosts.rebooted, "late/files/1: its data is not" in output) == (1, False, True), output


def test_a_host_that_an_operator_has_drained_stays_drained() -> None:
    hosts = Watched(WEB, hosts=4)
    run_gary(hosts.cluster, spare := hosts.cluster.hosts[3], "drain")
    hosts.finish()
    assert (drained(hosts.cluster), len(hosts.rebooted)) == ([spare.name], 4)


def test_a_second_command_takes_no_other_host_down_meanwhile() -> None:
    hosts, results = Watched(WEB), []

    def second_command(host: Any) -> bool:
        hosts.on_command = lambda host: True
        others = [other.name for other in hosts.cluster.hosts if other is not host]
        save_contexts(Contexts({"default": [f"ssh://{name}" for name in (host.name, *others)]}, "default", {}))
        results.extend(hosts.reboot(*chosen, "--yes") for chosen in ([], others[:1]))
        assert drained(hosts.cluster) == [host.name]
        return True

    hosts.on_command = second_command
    hosts.finish("--run", "patch")
    assert [(code, "another command" in output) for code, output in results] == [(5, True)] * 2
    assert len(hosts.rebooted) == 3


def test_a_dry_run_of_a_drain_names_what_would_move_and_stay() -> None:
    hosts = Watched(FILES, replace(WEB, replicas=3))
    cluster, before = hosts.cluster, hosts.cluster.started()
    (name,) = cluster.running()["files/1"]
    code, output = run_gary(cluster, cluster.hosts[0], "drain", name, "--dry-run", errors=io.StringIO())
    cluster.run(5.0)
    leaving = [f"  shop/{slot}" for slot, where in sorted(cluster.running().items()) if where == [name]][1:]
    title = "these stateful replicas stay there, and are down while the host is down:"
    assert output.splitlines() == [f"would drain {name}, and move or stop:", *leaving, title, "  shop/files/1"]
    assert (code, cluster.started(), drained(cluster)) == (0, before, [])


def test_a_dry_run_of_a_drain_names_the_replicas_that_the_drain_cannot_move() -> None:
    published = Service("edge", image="img", replicas=3, ports=(Port(80, host=9001),))
    limited = Service("limited", image="img", replicas=3, replicas_per_node_max=1)
    cluster = Watched(published, limited, replace(WEB, replicas=3)).cluster
    host = cluster.hosts[0]
    edge, capped, web = (f"shop/{slot}" for slot, where in sorted(cluster.running().items()) if where == [host.name])
    _, output = run_gary(cluster, host, "drain", "--dry-run", errors=io.StringIO())
    assert output.splitlines() == [
        f"would drain {host.name}, and move or stop:",
        f"  {web}",
        "no other host can take these replicas, so the drain would not finish:",
        f"  {edge}: another replica there has the host port 9001",
        f"  {capped}: the limit of replicas per node (1) is reached",
    ]
    assert run_gary(cluster, host, "drain", "--timeout", "20", errors=io.StringIO())[0] == 1
    assert [f"shop/{slot}" for slot, where in sorted(cluster.running().items()) if host.name in where] == [edge, capped]


def test_a_dry_run_names_the_replica_that_cannot_leave_the_only_member_of_its_application() -> None:
    cluster = cluster_of(3, 1)
    host = cluster.hosts[0]
    pinned = Service("pinned", image="img", constraints=(Constraint("node.hostname", True, host.name),))
    free = Service("web", image="img")
    settled(cluster, Spec("shop", (pinned,), resilience=1))
    cluster.answer(cluster.hosts[1], "drain", {})
    cluster.answer(cluster.hosts[2], "drain", {})
    settled(cluster, Spec("shop", (pinned, free), resilience=1))
    cluster.answer(cluster.hosts[1], "undrain", {})
    cluster.run(5.0)
    assert [each for each in cluster.hosts if each.agent.deployments] == [host]

    _, output = run_gary(cluster, host, "drain", "--dry-run", "--json", errors=io.StringIO())
    assert [row["slot"] for row in json.loads(output)["stuck"]] == ["pinned/1"]
    assert run_gary(cluster, host, "drain", "--timeout", "20", errors=io.StringIO())[0] == 1
    assert cluster.running() == {"pinned/1": [host.name], "web/1": [cluster.hosts[1].name]}
