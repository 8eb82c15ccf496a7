"""The commands for replicated data, run by the real CLI and API against a simulated cluster."""

from __future__ import annotations

import json
import shlex
from collections.abc import AsyncGenerator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.api.server import Answer, Arguments
from gary.core.commands.status import application_metrics
from gary.spec import Partition
from gary.spec.replication import Replicate
from simulations.cluster import reply_items
from simulations.host import Host
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary
from tests.simulations.replicated import OFTEN, Replicated, database, live_data, snapshots

POLLS = {"moves": 2.0, "replication": 6.0}
"""The virtual seconds that pass before each of these requests."""


class Console(PreparedCommands):
    """Passes the CLI's requests to the agent on the simulated host ``at``."""

    agent: AgentDouble
    world: Replicated
    home: Host
    at: Host

    def begin(self, partition: Partition, count: int = 3, replicate: Replicate = OFTEN) -> list[Host]:
        """Deploy a database, wait for its copies, and return their hosts. Commands go to the first."""
        self.world = world = Replicated(count)
        self.cluster = world.cluster
        self.home = world.deploy(database(partition, replicate))
        assert world.cluster.run_until(lambda: len(world.holders()) == min(count, 1 + replicate.copies), 30.0)
        world.cluster.run(12.0)
        holders = [host for host in world.holders() if host is not self.home]
        self.at = holders[0]
        return holders

    def run(self, line: str, exit_code: int = 0) -> str:
        result = gary(self.agent, *shlex.split(line))
        assert result.exit_code == exit_code, result.output
        return result.output

    def json(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json").splitlines()[-1])

    def group(self) -> Any:
        (group,) = self.json("status shop")["replication"]
        return group

    def writers(self) -> list[str]:
        (host,) = self.world.serving()
        assert self.world.safely.violations == []
        return [run.host for run in live_data(host)]

    async def call(self, op: str, args: Arguments) -> Answer:
        self.cluster.run(POLLS.get(op, 0.0))
        return [item async for item in self.stream(op, args)][-1]

    async def stream(self, op: str, args: Arguments) -> AsyncGenerator[Answer, None]:
        number = self.cluster.post(self.at, op, args)
        assert self.cluster.run_until(lambda: any(reply.last for reply in self.at.replies[number]), 130.0, 0.05)
        for item in reply_items(self.at.replies.pop(number)):
            yield item


@pytest.fixture
def it(tmp_path: Path) -> Iterator[Console]:
    console = Console()
    with AgentDouble(tmp_path / "agent.sock", console) as console.agent:
        yield console


def events(host: Host) -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.here.events.past]


# Promotion


def test_a_held_service_is_promoted_only_by_force_and_its_lost_writes_are_kept_until_removed(it: Console) -> None:
    _, other = it.begin(Partition.HOLD)
    assert "gary move shop/web/1" in it.run("promote shop/web --force", 5)
    it.cluster.kill(it.home)
    it.cluster.run(20.0)
    for command in ("status shop", "ps", "release shop/web/1", "move shop/web"):
        assert "gary promote" in it.run(command, 0 if command in ("status shop", "ps") else 5)
    findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
    assert [f["check"] for f in findings if "gary promote" in f["remedy"] or "gary release" in f["remedy"]] == [
        "replication"
    ]
    assert f"{it.home.name} may still be writing" in it.run("promote shop/web", 5)
    assert it.world.serving() == []

    assert "warning" in it.run(f"promote shop/web --force --to {other.name}")
    assert it.writers() == [it.home.name, other.name]

    it.cluster.start(it.home)
    it.cluster.run(30.0)
    (kept,) = it.group()["kept"]
    assert kept["hosts"] == [it.home.name]
    assert kept["id"] in it.run("status shop")
    assert kept["id"] in it.run("snapshots shop/web")
    assert it.home.agent.gauges()["snapshots_kept"] == 1
    it.run(f"snapshots shop/web --remove {kept['id']}")
    assert it.group()["kept"] == []


@pytest.mark.long
def test_every_hint_works_as_printed_when_one_of_two_hosts_is_dead(it: Console) -> None:
    it.begin(Partition.HOLD, 2)
    outputs = [it.run(f"what-if {it.home.name}")]
    it.cluster.kill(it.home)
    it.cluster.run(20.0)
    outputs += [it.run("status shop"), it.run("ps"), it.run("release shop/web/1", 5)]
    for output in (*outputs, str(it.cluster.answer(it.at, "doctor"))):
        text = " ".join(output.split())
        assert text.count("gary promote") == text.count("gary promote shop/web/1 --force") > 0
        assert "is switched off" in text
    it.run("promote shop/web/1 --force")
    assert it.world.serving() == [it.at]


@pytest.mark.long
def test_an_election_needs_no_force_and_waives_only_the_age_of_the_copy(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    it.home.fails_transfers = True
    it.cluster.run(45.0)
    it.cluster.kill(it.home)
    it.cluster.run(30.0)
    assert it.group()["waiting"]["code"] == "copy_too_old"
    assert "newest copy, run: gary promote shop/web/1\n" in it.run("ps")
    assert it.json("promote shop/web")["is_elected"]
    assert it.writers()[0] == it.home.name


@pytest.mark.parametrize("is_home", [True, False])
@pytest.mark.long
def test_a_single_survivor_needs_force(it: Console, is_home: bool) -> None:
    holders = it.begin(Partition.FAILOVER)
    it.at = it.home if is_home else holders[0]
    for host in it.cluster.hosts:
        if host is not it.at:
            it.cluster.kill(host)
    it.cluster.run(40.0)
    assert it.group()["waiting"]["code"] == "no_majority"
    it.run("promote shop/web", 5)
    it.run("promote shop/web --force")
    assert it.world.serving() == [it.at]
    assert it.writers() == ([it.home.name] if is_home else [it.home.name, it.at.name])


@pytest.mark.long
def test_an_expelled_home_is_not_taken_to_be_stopped(it: Console) -> None:
    it.begin(Partition.HOLD)
    it.cluster.cut(it.home)
    it.cluster.run(20.0)
    it.run(f"expel {it.home.name} --yes")
    it.cluster.run(5.0)
    assert "may still be writing" in it.run("promote shop/web", 5)


@pytest.mark.long
def test_a_home_that_has_lost_its_data_is_replaced_without_force(it: Console) -> None:
    it.begin(Partition.HOLD)
    it.cluster.kill(it.home)
    it.home.data.stores.clear()
    it.cluster.start(it.home)
    it.cluster.run(20.0)
    assert "warning" not in it.run("promote shop/web")
    assert it.writers()[0] == it.home.name


# Moves


@pytest.mark.parametrize("partition", [pytest.param(Partition.HOLD, marks=pytest.mark.long), Partition.FAILOVER])
def test_a_move_prefers_a_holder_and_ends_when_the_service_runs_there(it: Console, partition: Partition) -> None:
    holders = it.begin(partition, 5, replace(OFTEN, copies=1))
    assert f"{holders[0].name} has a copy" in it.run("move shop/web --dry-run")
    assert it.world.serving() == [it.home]
    it.run("move shop/web")
    assert it.writers() == [it.home.name, holders[0].name]
    assert not any(deployment.state.sends for deployment in it.at.agent.deployments.values())


@pytest.mark.long
def test_a_cancelled_move_leaves_the_service_on_its_home(it: Console) -> None:
    it.begin(Partition.HOLD, 4)
    (target,) = (host for host in it.cluster.hosts if host not in it.world.holders())
    it.run(f"move shop/web --to {target.name} --detach")
    assert "cancelled the move" in it.run("move shop/web --cancel")
    assert not it.cluster.run_until(lambda: it.world.serving() != [it.home], 20.0)
    it.run("move shop/web --cancel", 5)


@pytest.mark.long
def test_a_move_to_a_drained_node_is_refused(it: Console) -> None:
    it.begin(Partition.HOLD)
    it.run("drain")
    it.cluster.run(3.0)
    assert it.at.name in it.run(f"move shop/web --to {it.at.name}", 5)


@pytest.mark.long
def test_the_home_leaves_with_move_data_and_its_copy_is_replaced(it: Console) -> None:
    it.begin(Partition.FAILOVER, 4, replace(OFTEN, copies=3))
    it.at = it.home
    assert "the copy of shop/web/1 on this node will be replaced" in it.run("leave --move-data")
    assert it.writers()[0] == it.home.name
    assert it.world.serving() != [it.home]


# Copies and snapshots


@pytest.mark.long
@pytest.mark.parametrize("jump_s", [0.0, -3e6], ids=["right clock", "wrong clock"])
def test_a_late_copy_shows_everywhere_until_it_recovers(it: Console, jump_s: float) -> None:
    _, lost = it.begin(Partition.FAILOVER)
    assert [(copy["is_late"], copy["age_s"] <= 11) for copy in it.group()["copies"]] == [(False, True)] * 2
    assert "late" not in it.run("ps") + it.run("status shop")
    it.cluster.kill(lost)
    for host in it.cluster.hosts:
        host.wall_skew_s += jump_s
    it.cluster.run(40.0)
    assert [copy["node_name"] for copy in it.group()["copies"] if copy["is_late"]] == [lost.name]
    assert f"the copy of shop/web/1 on {lost.name} is unreachable" in it.run("ps")
    assert "late" not in it.run("ps") + it.run("status shop")
    findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
    assert f"the copy of shop/web/1 on {lost.name} is unreachable" in [finding["what"] for finding in findings]
    gauges = it.home.agent.gauges()
    assert (gauges["copies_late"], gauges["copy_age_seconds"] > 30) == (1, True)
    ages_s = application_metrics.gauges(it.home.agent.here)["copy_age_seconds"]
    late_copy = (("application", "shop"), ("data", "web/1"), ("host", lost.name))
    assert (len(ages_s), [labels for labels, age_s in ages_s.items() if age_s > 30]) == (2, [late_copy])
    it.cluster.start(lost)
    it.cluster.run(15.0)
    late, recovered = (message for message in events(it.home) if message.startswith("the copy on"))
    assert ("is unreachable" in late, "up to date again" in recovered) == (True, True)
    assert "late" not in it.run("ps")


@pytest.mark.long
def test_status_says_why_there_are_too_few_copies(it: Console) -> None:
    it.world = Replicated()
    it.cluster = it.world.cluster
    it.at, *others = it.cluster.hosts
    others[0].lacks_btrfs = True
    it.at = it.world.deploy(database(Partition.HOLD))
    it.cluster.run(60.0)
    (problem,) = it.group()["problems"]
    assert problem.startswith(f"1 of 2 copies: {others[0].name}: ")
    assert f"shop/web/1 is not fully replicated: {problem}" in it.run("ps")
    assert it.json("ps")["deployments"][0]["replication"]["late_copies"] == 1


def test_a_restore_names_the_snapshot_that_keeps_the_state_before(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    oldest = it.json("snapshots shop/web")["snapshots"][-1]["id"]
    it.run("restore shop/web --snapshot 00000000", 4)
    it.run(f"snapshots shop/web --remove {oldest}", 5)
    before = set(snapshots(it.home))
    it.run(f"restore shop/web --snapshot {oldest} --dry-run")
    assert set(snapshots(it.home)) == before
    output = it.run(f"restore shop/web --snapshot {oldest}")
    (kept,) = it.group()["kept"]
    assert f"gary restore shop/web/1 --snapshot {kept['id']}" in output
    assert it.world.serving() == [it.home]


@pytest.mark.long
def test_a_drain_and_a_restore_act_on_all_services_of_a_group(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    (web,) = database().services
    media = replace(web, name="media", image="media", mounts=(replace(web.mounts[0], source="media"),))
    it.world.deploy(replace(database(), services=(media, web)))
    it.cluster.run(20.0)
    assert "web/1, media/1" in it.run(f"drain {it.home.name} --move-data")
    assert it.cluster.running()["web/1"] == it.cluster.running()["media/1"] != [it.home.name]
    newest = it.json("snapshots shop/media")["snapshots"][0]["id"]
    assert "the data of all of them goes back" in it.run(f"restore shop/media --snapshot {newest} --dry-run")


@pytest.mark.long
def test_the_store_of_a_removed_application_is_deleted_on_request_and_the_next_deploy_starts_empty(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    (store,) = it.json("volumes")["stores"]
    assert f"{store['name']}   shop/web/1   copy    95.4 MiB" in it.run("volumes")
    it.run(f"volumes --remove {store['name']}", 5)
    assert it.cluster.command(it.home, "remove", {"app": "shop"}).error is None
    it.cluster.run(40.0)
    it.at = it.home
    it.run(f"volumes --remove {store['name']}")
    assert it.home.data.stores == {}
    it.cluster.stop(it.home)
    it.cluster.start(it.home)
    it.cluster.run(10.0)
    it.world.deploy(database())
    (host,) = it.world.serving()
    assert [run.host for run in live_data(host)] == [host.name]


@pytest.mark.long
def test_a_service_whose_replication_cannot_begin_says_why_and_is_not_moved_as_files(it: Console) -> None:
    it.world = Replicated()
    it.cluster = it.world.cluster
    it.at = it.world.deploy(database(Partition.HOLD, None))
    it.at.lacks_btrfs = True
    it.world.deploy(database(Partition.HOLD))
    it.cluster.run(10.0)
    assert f"not replicated: {it.at.name}: btrfs is not installed" in it.run("status shop")
    assert "is not replicated" in it.run("ps")
    assert "btrfs is not installed" in it.run("move shop/web", 5)
    it.run("promote shop/web --force", 5)


@pytest.mark.long
def test_a_home_whose_engine_is_down_is_not_promoted_itself(it: Console) -> None:
    it.begin(Partition.HOLD)
    it.home.engine.go_down()
    it.cluster.run(200.0)
    assert "the container engine is down" in it.run(f"promote shop/web --to {it.home.name} --force", 5)
    assert it.json("promote shop/web --dry-run")["risk"] == f"{it.home.name} may still be writing"


@pytest.mark.long
@pytest.mark.parametrize(("partition", "fails_over"), [(Partition.FAILOVER, True), (Partition.HOLD, False)])
def test_a_drain_says_what_happens_when_the_host_goes_down(it: Console, partition: Partition, fails_over: bool) -> None:
    it.begin(partition)
    it.at = it.home
    said = it.run("drain")
    it.cluster.shut_down(it.home)
    has_moved = it.cluster.run_until(lambda: it.world.serving() not in ([], [it.home]), 60.0, 1.0)
    assert (has_moved, "and fail over when" in said, "are down while" not in said) == (fails_over,) * 3


@pytest.mark.long
def test_snapshots_with_writes_that_lost_out_are_marked(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    it.cluster.cut(it.home)
    cut_at_s = it.home.agent.here.clock.wall_s()
    it.world.until_served(but=it.home)
    it.cluster.run(20.0)
    it.cluster.heal()
    it.cluster.run(20.0)
    history = {row["id"] for row in it.json("snapshots shop/web")["snapshots"]}
    it.run(f"move shop/web --to {it.home.name}")
    rows = it.json("snapshots shop/web")["snapshots"]
    abandoned = [row for row in rows if row.get("is_abandoned")]
    assert abandoned
    assert all(row["taken_at"] >= cut_at_s and row["id"] not in history for row in abandoned)
    assert it.run("snapshots shop/web").count("(abandoned)") >= 1


def test_the_store_of_several_services_is_listed_with_all(it: Console) -> None:
    it.world = Replicated(1)
    (web,) = database(Partition.HOLD).services
    it.cluster, it.at = it.world.cluster, it.world.deploy(replace(database(), services=(web, replace(web, name="x"))))
    assert "shop/web/1, shop/x/1" in it.run("volumes")
