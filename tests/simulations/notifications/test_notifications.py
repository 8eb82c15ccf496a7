"""Which messages complete agents send when things go wrong, and that they send none when things are planned."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.notifications import manager
from gary.core.notifications.io_requests import SEND_TIMEOUT_S
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.model.host_faults import HostFault
from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import BackupMethod, FailureAction, Healthcheck, Partition, Update
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from gossip import SwimConfig
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.receivers import Received
from tests.simulations.backups import test_backups
from tests.simulations.containers import test_schedules
from tests.simulations.nodes.test_starting_in_trouble import boot_with_full_disk
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import Safely, app, cluster_of, first_of, growth, per_host, settled

pytestmark = pytest.mark.long

URL, OTHER_URL = "ntfys://push.test/canary-topic", "https://hooks.test/canary-token"
QUIET_S = 90.0
"""Longer than any delay of a message about an unplanned problem."""


class Phone:
    """Adds a receiver to the cluster, and reads what arrives there."""

    def __init__(self, cluster: Cluster, url: str = URL) -> None:
        self.cluster, self._url, self._read = cluster, url, 0
        self.name = cluster.answer(cluster.hosts[0], "add_receiver", {"url": url})["name"]

    def unread(self) -> list[Received]:
        return [each for each in self.cluster.receivers.received if each.url == self._url][self._read :]

    def during(self, seconds: float) -> list[str]:
        """Run the cluster, and return the titles of the new messages."""
        self.cluster.run(seconds)
        found = self.unread()
        self._read += len(found)
        return [each.message.title for each in found]

    def next(self, within_s: float) -> str:
        """Wait for the next message, and return its title and body."""
        assert self.cluster.run_until(self.unread, within_s, 0.5), "no message has arrived"
        message = self.unread()[0].message
        self._read += 1
        return f"{message.title}\n{message.body}"

    def until(self, text: str, within_s: float) -> str:
        until = self.cluster.clock.now + within_s
        while text not in (found := self.next(until - self.cluster.clock.now)):
            pass
        return found


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster, safely = cluster_of(3, 1), Safely(b"shop")
    cluster.watch(safely)
    yield cluster
    assert safely.violations == []


def by_turn(cluster: Cluster) -> list[Host]:
    return sorted(cluster.live(), key=lambda host: host.node)


def place_of(cluster: Cluster, slot: str) -> Host:
    return next(host for host in cluster.hosts if host.name in cluster.running()[slot])


def stored(host: Host) -> bytes:
    return host.storage.load().records[Table.NODE].get("notices", b"")


# Hosts


@pytest.mark.parametrize("victim", first_of(0, 2))
def test_a_lost_host_makes_one_message_within_30_s_and_one_when_it_is_back(cluster: Cluster, victim: int) -> None:
    phone, host = Phone(settled(cluster, app(3))), by_turn(cluster)[victim]
    cluster.kill(host)
    assert re.fullmatch(f"{host.name} is down\n.*\nRun: gary nodes\n\nSent by Gary on n.", phone.next(25.0))
    assert phone.during(QUIET_S) == []
    cluster.start(host)
    assert phone.during(QUIET_S) == [f"Resolved: {host.name} is down"]


def test_a_message_that_takes_longer_than_a_turn_is_sent_once(cluster: Cluster) -> None:
    phone, host, cluster.receivers.send_s = Phone(cluster), cluster.hosts[2], 18.0
    cluster.kill(host)
    assert phone.during(QUIET_S) == [f"{host.name} is down"]


def test_pagerduty_gets_the_same_key_when_a_problem_begins_and_ends(cluster: Cluster) -> None:
    phone, host = Phone(cluster, "pagerduty://key@token"), cluster.hosts[2]
    for change in (cluster.kill, cluster.start):
        change(host)
        cluster.run(QUIET_S)
    (begun,), (ended,) = (each.message.parts for each in phone.unread())
    assert (begun.is_alarm, ended.is_alarm, len(begun.key), ended.key) == (True, False, 32, begun.key)


def test_a_replaced_host_is_expelled_by_the_id_in_the_hint_which_ends_its_alarm(cluster: Cluster) -> None:
    phone, (first, _, lost) = Phone(cluster), cluster.hosts
    id = lost.node[:8]
    cluster.kill(lost)
    assert phone.during(QUIET_S) == [f"{lost.name} is down"]
    (new := cluster.add()).name = lost.name
    cluster.start(new)
    cluster.join(new, first)
    cluster.run(30.0)
    hint = error_in(cluster.command(new, "expel", {"node": lost.name}).error).hint
    assert hint.endswith(f"{id} at {lost.address}")
    cluster.answer(new, "expel", {"node": id})
    assert phone.during(QUIET_S) == [f"Resolved: {lost.name} is down"]


def test_the_alarm_of_a_lost_host_lasts_until_it_is_expelled_although_gossip_forgets_it() -> None:
    cluster = cluster_of(3, 1, swim=SwimConfig(forget_after_s=200.0))
    phone, lost = Phone(cluster), cluster.hosts[2]
    cluster.kill(lost)
    assert phone.during(200.0 + QUIET_S) == [f"{lost.name} is down"]
    cluster.restart(cluster.hosts[0])
    cluster.answer(cluster.hosts[0], "expel", {"node": lost.name})
    assert phone.during(QUIET_S) == [f"Resolved: {lost.name} is down"]


def test_the_end_is_told_although_the_sender_has_died(cluster: Cluster) -> None:
    phone, (sender, _, host) = Phone(cluster), by_turn(cluster)
    cluster.kill(host)
    assert phone.next(25.0).endswith(sender.name)
    cluster.run(2.0)
    cluster.kill(sender)
    cluster.start(host)
    assert phone.during(QUIET_S) == [f"{sender.name} is down", f"Resolved: {host.name} is down"]


def test_the_only_node_remembers_what_it_has_told_when_it_restarts() -> None:
    cluster = cluster_of(1, 1)
    phone, (host,) = Phone(cluster), cluster.hosts
    host.free_disk_share = 0.02
    assert "a disk of n0 is nearly full\n/ has 1.0 of 50.0 GiB free" in phone.next(70.0)
    cluster.run(2.0)
    cluster.restart(host)
    assert phone.during(2 * QUIET_S) == []
    host.free_disk_share = 0.5
    cluster.restart(host)
    assert phone.during(2 * QUIET_S) == ["Resolved: a disk of n0 is nearly full"]


def test_the_last_survivor_reports_all_others_in_one_message(cluster: Cluster) -> None:
    phone, (*lost, _) = Phone(cluster), by_turn(cluster)
    cluster.run(2.0)
    for host in lost:
        cluster.kill(host)
    assert phone.during(QUIET_S) == [f"{min(host.name for host in lost)} is down (and 1 other problem)"]


def test_a_host_that_was_cut_off_ends_its_alarms_although_it_no_longer_reports_on_hosts() -> None:
    cluster = cluster_of(manager.WATCHERS + 1, 1)
    phone, host = Phone(cluster, "pagerduty://key@token"), by_turn(cluster)[-1]
    cluster.run(5.0)
    cluster.cut(host)
    cluster.run(QUIET_S)
    cluster.heal()
    cluster.run(2 * QUIET_S)
    parts = [part for each in phone.unread() for part in each.message.parts]
    begun, ended = (sorted(part.key for part in parts if part.is_alarm is is_alarm) for is_alarm in (True, False))
    assert (len(begun), begun) == (len(cluster.hosts), ended)


def test_a_host_that_was_offline_does_not_report_the_peers_that_it_has_yet_to_hear_from() -> None:
    cluster = cluster_of(manager.WATCHERS + 1, 1)
    phone, (*others, peer, host) = Phone(cluster), by_turn(cluster)
    cluster.run(5.0)
    cluster.cut(host)
    cluster.receivers.unreachable = {host.name}
    (delivery,) = host.agent.here.notifications.deliveries.values()
    assert cluster.run_until(lambda: delivery.failures == 2, 2 * QUIET_S)
    cluster.run(delivery.retry_at - cluster.clock.now - 1.0)
    cluster.receivers.unreachable = set()
    cluster.partition(others, [peer, host])
    cluster.run(4.0)
    cluster.heal()
    cluster.run(QUIET_S)
    assert [each.message.title for each in phone.unread()] == [f"{host.name} is down", f"Resolved: {host.name} is down"]


def test_a_large_cluster_sends_each_message_once() -> None:
    cluster = cluster_of(manager.WATCHERS + 3, 1)
    phone, (first, *_, last) = Phone(cluster), by_turn(cluster)
    last.free_disk_share = 0.01
    cluster.kill(first)
    assert sorted(phone.during(QUIET_S)) == [f"a disk of {last.name} is nearly full", f"{first.name} is down"]
    cluster.answer(last, "expel", {"node": first.name})
    assert phone.during(QUIET_S) == [f"Resolved: {first.name} is down"]


def test_a_broken_host_is_reported_and_does_not_count_as_repaired_when_it_dies(cluster: Cluster) -> None:
    phone, host, fault = Phone(cluster), cluster.hosts[1], HostFault.DATA_UNWRITABLE
    cluster.act(host, lambda agent, now: agent.host_checked(fault, "I/O error", "test", now))
    message = phone.next(45.0)
    assert message.startswith(f"n1 is broken: {fault.cause}\nOn that host, {fault.fix}.\nRun on n1: gary doctor")
    cluster.kill(host)
    assert phone.during(QUIET_S) == ["n1 is down"]
    cluster.start(host)
    assert phone.during(QUIET_S) == ["Resolved: n1 is down (and 1 other problem)"]


def test_a_host_that_returns_with_a_new_id_is_not_down_any_more(cluster: Cluster) -> None:
    phone, (first, host, _) = Phone(cluster), cluster.hosts
    cluster.kill(host)
    assert phone.during(40.0) == ["n1 is down"]
    host.storage = MemoryStorage()
    cluster.start(host)
    assert cluster.join(host, first).error is None
    assert phone.during(QUIET_S) == ["Resolved: n1 is down"]


def test_an_agent_that_starts_on_a_full_disk_reports_that_and_not_its_peers(cluster: Cluster) -> None:
    phone, host = Phone(cluster), cluster.hosts[1]
    cluster.run(3.0)
    boot_with_full_disk(cluster, host)
    assert sorted(phone.during(2 * QUIET_S)) == [f"n1 is broken: {HostFault.STATE_UNWRITABLE.cause}", "n1 is down"]


def test_a_flapping_host_makes_few_messages_and_the_last_one_is_true() -> None:
    cluster = cluster_of(2, 1)
    phone, host, titles = Phone(cluster), cluster.hosts[1], []
    for _ in range(8):
        cluster.kill(host)
        titles += phone.during(40.0)
        cluster.start(host)
        titles += phone.during(60.0)
    assert titles + phone.during(QUIET_S) == ["n1 is down", "Resolved: n1 is down"] * 2


def test_planned_work_raises_no_alarm(cluster: Cluster) -> None:
    phone, (first, second, third) = Phone(cluster), cluster.hosts
    for host in cluster.hosts:
        host.engine.behave("slow", Behaviour(healthy_after_s=25.0))
    settled(cluster, app(3))
    cluster.deploy(first, app(3, image="slow", healthcheck=Healthcheck(("CMD", "true"))))
    cluster.run(QUIET_S)
    for host in cluster.hosts:
        cluster.stop(host)
        cluster.run(30.0)
        cluster.start(host)
        cluster.run(5.0)
    cluster.command(second, "drain", {}, wait_s=120.0)
    cluster.kill(second)
    cluster.shut_down(third)
    cluster.run(2 * QUIET_S)
    assert third.agent is None
    cluster.start(third)
    cluster.answer(first, "stop", {"app": "shop"})
    assert phone.during(QUIET_S) == []


def test_a_host_that_stays_off_after_a_shutdown_is_reported_after_ten_minutes() -> None:
    cluster = cluster_of(2, 1)
    phone = Phone(cluster)
    cluster.shut_down(cluster.hosts[1])
    assert (phone.during(590.0), phone.during(60.0)) == ([], ["n1 is down"])


# Applications


@pytest.mark.parametrize(("victim", "replicated"), first_of((0, False), (0, True), (1, True), (3, True)))
def test_the_death_of_one_of_four_hosts_with_100_applications_makes_at_most_five_messages(
    victim: int, replicated: bool
) -> None:
    """Every message counts, also those about problems that end: until the host is back and all is well again."""
    cluster = cluster_of(4, 1 + victim, has_private_networks=replicated)
    held = database(Partition.HOLD, None)
    kinds = [*[app(1)] * 5, app(2), held, held, database() if replicated else held]
    for number in range(100):
        assert cluster.deploy(cluster.hosts[number // 25], replace(kinds[number % 9], name=f"a{number}")).error is None
        cluster.run(0.1)
    phone, host = Phone(cluster), by_turn(cluster)[victim]
    assert phone.during(15.0) == []
    cluster.kill(host)
    cluster.run(QUIET_S + 60.0 * replicated)
    cluster.start(host)
    cluster.run(QUIET_S)
    text = "\n".join(f"{each.message.title}\n{each.message.body}" for each in phone.unread())
    titles = phone.during(0.0)
    assert len(titles) <= 5, titles
    assert all(part in text for part in (f"{host.name} is down", "is degraded", *["failed over"] * replicated))
    assert titles[-1].startswith("Resolved: ")
    (delivery,) = host.agent.here.notifications.deliveries.values()
    assert {subject.kind for subject, notice in delivery.told.items() if notice.title} <= {"failover"}


def test_only_members_tell_about_an_application_and_forget_it_after_its_removal(cluster: Cluster) -> None:
    phone, (outsider, *members) = Phone(cluster), by_turn(cluster)
    cluster.answer(outsider, "drain", {})
    for host in members:
        host.engine.behave("img", Behaviour(ends_after_s=3.0, exit_code=1))
    cluster.deploy(members[0], app(1, resilience=2))
    message = phone.next(QUIET_S)
    assert re.match("shop is degraded\nOn n., web keeps crashing: .*\nRun: gary status shop\n", message)
    assert message.endswith(members[0].name)
    assert phone.during(QUIET_S) == []
    assert [b"shop" in stored(host) for host in (outsider, *members)] == [False, True, True]
    cluster.answer(members[0], "remove", {"app": "shop"})
    assert phone.during(QUIET_S) == ["Resolved: shop is degraded"]
    assert not any(word in stored(host) for host in members for word in (b"shop", b"web"))


def test_a_replica_that_no_host_can_run_is_reported(cluster: Cluster) -> None:
    phone = Phone(cluster)
    cluster.deploy(cluster.hosts[0], app(4, replicas_per_node_max=1))
    assert re.match("shop is degraded\nNo host can run web/.", phone.next(QUIET_S))


def test_a_failover_is_reported_once_with_the_lost_seconds_and_a_move_is_not() -> None:
    it = Replicated(4)
    cluster, first = it.cluster, it.deploy(database())
    phone = Phone(cluster)
    cluster.run(30.0)
    cluster.answer(first, "move", {"app": "shop", "slot": "web/1"})
    home = it.until_served(but=first)
    assert phone.during(QUIET_S) == []
    cluster.kill(home)
    killed_at, successor = cluster.clock.now, it.until_served(but=home)
    down_s = cluster.clock.now - killed_at
    assert phone.next(30.0).startswith(f"{home.name} is down")
    found = re.search(
        r"shop/web/1 failed over and may have lost up to (\d+) s of writes to disk "
        r"\((\d+) s if (.*) kept running\)\n(.*) at ",
        phone.until("failed", 60.0),
    )
    assert found.group(3, 4) == (home.name, f"{successor.name} took over from {home.name}")
    assert int(found[1]) + 12 == int(found[2]) <= down_s + 10
    (event,) = (each.message for each in successor.agent.events if "won the election" in each.message)
    assert event.endswith(found[0].splitlines()[0].removeprefix("shop/web/1 failed over"))
    cluster.restart(successor)
    assert phone.during(2 * QUIET_S) == []
    assert it.safely.violations == []


def test_the_next_home_ends_the_message_about_a_late_copy() -> None:
    it = Replicated(3)
    cluster, home = it.cluster, it.deploy(database())
    phone = Phone(cluster)
    cluster.run(20.0)
    home.fails_transfers = True
    assert "Run: gary status shop" in phone.until("a copy of shop/web/1 is late", 2 * QUIET_S)
    assert phone.during(QUIET_S) == []
    cluster.kill(home)
    cluster.run(20.0)
    cluster.answer(cluster.live()[0], "promote", {"app": "shop", "slot": "web/1"})
    assert "Resolved" in phone.until("a copy of shop/web/1 is late", 2 * QUIET_S)


def test_damaged_data_is_reported() -> None:
    it = Replicated(3)
    cluster, home = it.cluster, it.deploy(database(Partition.HOLD))
    phone, stores = Phone(cluster), cluster.transfer_service.stores
    cluster.run(20.0)
    stores.damage(home)
    stores.blocks[next(iter(home.data.stores.values()))].read_errors += 1
    assert phone.next(QUIET_S).startswith(f"the data of shop/web/1 on {home.name} is damaged\n")


def test_an_update_that_was_rolled_back_is_reported_until_the_next_deploy(cluster: Cluster) -> None:
    settings = {"update": Update(failure_action=FailureAction.ROLLBACK), "healthcheck": Healthcheck(("CMD", "true"))}
    phone = Phone(settled(cluster, app(2, **settings)))
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(healthy_after_s=-1.0, ends_after_s=3.0))
    cluster.deploy(cluster.hosts[0], app(2, image="bad", **settings))
    expected = "the update of shop/web failed\nGary rolled it back.*\nRun: gary logs shop/web --previous\n"
    assert re.match(expected, phone.next(QUIET_S))
    cluster.deploy(cluster.hosts[0], app(2, image="good", **settings))
    assert phone.during(QUIET_S) == ["Resolved: the update of shop/web failed"]


def test_a_failed_backup_is_reported_until_one_succeeds() -> None:
    failing = replace(test_backups.DUMPING, backup=BackupMethod(dump=("false",), load=("load",)))
    it = test_backups.Site(test_backups.shop(failing))
    phone = Phone(it.cluster)
    with pytest.raises(CommandError):
        it.backup()
    assert re.match("the backup of shop failed\n.*cannot dump db/1.*\n.*: gary backup shop\n", phone.next(30.0))
    settled(it.cluster, test_backups.shop(test_backups.DUMPING))
    it.backup()
    assert phone.during(2 * QUIET_S) == ["Resolved: the backup of shop failed"]


def test_a_job_that_keeps_failing_is_reported_once_until_a_run_succeeds(cluster: Cluster) -> None:
    phone = Phone(cluster)
    for exit_code, title in ((3, "the job shop/job failed"), (0, "Resolved: the job shop/job failed")):
        for host in cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=2.0, exit_code=exit_code))
        cluster.deploy(cluster.hosts[0], test_schedules.shop(test_schedules.MINUTELY))
        assert phone.during(2 * QUIET_S) == [title]


def test_replicas_that_a_reboot_has_piled_up_are_reported_until_a_rebalance() -> None:
    cluster = settled(cluster_of(2, 1), app(2))
    phone, (host, rebooted) = Phone(cluster), cluster.hosts
    cluster.shut_down(rebooted)
    assert (phone.during(400.0), per_host(cluster)) == ([], {"n0": 2})
    cluster.start(rebooted)
    assert re.match("all 2 replicas of shop/web run on n0\n.*\nRun: gary rebalance shop\n", phone.next(330.0))
    cluster.answer(host, "rebalance", {"app": "shop"})
    assert phone.during(QUIET_S) == ["Resolved: all 2 replicas of shop/web run on n0"]


# Receivers


def test_a_dead_receiver_delays_no_other_and_gets_the_news_when_it_is_back(cluster: Cluster) -> None:
    dead, phone, sender = Phone(cluster, OTHER_URL), Phone(cluster), by_turn(cluster)[0]
    cluster.receivers.unreachable.add(OTHER_URL)
    lost = by_turn(cluster)[2]
    cluster.kill(lost)
    assert (phone.during(20.0), dead.during(QUIET_S)) == ([f"{lost.name} is down"], [])
    assert 2 <= sender.agent.counters["notifications_failed"] <= 4
    assert [row["failure"] for row in cluster.answer(sender, "receivers")["receivers"]] == ["no response", None]
    cluster.receivers.unreachable.clear()
    assert (dead.during(QUIET_S), phone.during(0.0)) == ([f"{lost.name} is down"], [])


def test_a_node_gives_up_on_a_receiver_at_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manager, "ATTEMPTS_MAX", 3)
    cluster = cluster_of(1, 1)
    phone, (host,) = Phone(cluster), cluster.hosts
    cluster.receivers.unreachable.add(URL)
    host.free_disk_share = 0.0
    phone.during(400.0)
    assert (host.agent.counters["notifications_failed"], host.agent.counters["notifications_dropped"]) == (3, 1)


def test_the_next_node_sends_if_the_first_cannot_reach_the_receiver(cluster: Cluster) -> None:
    phone, (first, second, lost) = Phone(cluster), by_turn(cluster)
    cluster.receivers.unreachable.add(first.name)
    cluster.kill(lost)
    assert phone.next(30.0 + SEND_TIMEOUT_S).endswith(second.name)
    cluster.receivers.unreachable.clear()
    assert phone.during(QUIET_S) == []


def test_nodes_that_were_away_or_join_later_follow_the_list_of_receivers(cluster: Cluster) -> None:
    removed, (first, second, away) = Phone(cluster, OTHER_URL), cluster.hosts
    cluster.run(2.0)
    cluster.kill(away)
    phone = Phone(cluster)
    cluster.answer(second, "remove_receiver", {"name": removed.name})
    cluster.start(away)
    cluster.start(new := cluster.add())
    assert cluster.join(new, first).error is None
    cluster.answer(first, "rotate", {"urgent": True})
    cluster.run(10.0)
    for host in (away, new):
        cluster.restart(host)
        assert [row["name"] for row in cluster.answer(host, "receivers")["receivers"]] == [phone.name]
    cluster.run(5.0)
    cluster.kill(first)
    cluster.kill(second)
    assert (phone.during(40.0), removed.during(0.0)) == (["n0 is down (and 1 other problem)"], [])


def test_heartbeats_continue_while_one_host_is_left(cluster: Cluster) -> None:
    cluster.answer(cluster.hosts[0], "add_receiver", {"url": OTHER_URL, "heartbeat": True})
    *others, last = by_turn(cluster)
    cluster.run(10.0)
    for host in others:
        cluster.kill(host)
    cluster.run(2 * manager.SLOW_S)
    senders = [each.sender for each in cluster.receivers.received]
    assert sorted(senders[:2]) + senders[2:] == [*sorted(host.name for host in others), last.name, last.name]
    assert {each.message for each in cluster.receivers.received} == {None}


def test_a_receiver_costs_no_traffic_or_writes_and_without_one_nothing_is_left(cluster: Cluster) -> None:
    assert [host.agent.here.notifications for host in cluster.hosts] == [None] * 3
    phone, (host, _, lost) = Phone(settled(cluster, app(2))), cluster.hosts
    lost.free_disk_share = 0.0
    assert len(phone.during(QUIET_S)) == 1
    assert growth(cluster, 60.0) == []
    assert stored(host)
    cluster.answer(host, "remove_receiver", {"name": phone.name})
    cluster.run(10.0)
    assert [(stored(each), each.agent.here.notifications._timer) for each in cluster.hosts] == [(b"", 0)] * 3


def test_a_url_is_added_once_and_names_and_their_number_are_limited() -> None:
    cluster = cluster_of(1, 1)

    def add(url: str, name: str | None = None) -> str:
        reply = cluster.command(cluster.hosts[0], "add_receiver", {"url": url, "name": name})
        assert "canary" not in repr(reply)
        return reply.item["name"] if reply.error is None else error_in(reply.error).code

    assert [add(URL), add(URL), add(f"{URL}2")] == ["ntfys", "ntfys", "ntfys-2"]
    assert [add("canary"), add(OTHER_URL, URL)] == [ErrorCode.BAD_REQUEST] * 2
    assert add(OTHER_URL, "ntfys") == ErrorCode.CONFLICT
    assert [add(f"{OTHER_URL}{number}") for number in range(7)][-2:] == ["https-6", ErrorCode.REFUSED]


def test_an_admin_of_the_cluster_manages_receivers_through_the_key_socket(cluster: Cluster) -> None:
    host, key = cluster.hosts[0], KeyPair(b"k" * 32)
    cluster.answer(host, "grant_cluster", {"operator": cluster.operator(host, key).credential(""), "role": "admin"})
    cluster.run(2.0)
    admin = cluster.operator(host, key, key_socket=True)
    assert next(admin.command(ops.ADD_RECEIVER, {"url": URL}))["added"]
    cluster.run(2.0)
    assert next(admin.command(ops.TEST_RECEIVERS, {}))["results"] == [{"name": "ntfys", "failure": None}]
    assert "canary" not in repr([each.agent.events for each in cluster.hosts])


def test_an_expelled_node_sends_nothing(cluster: Cluster) -> None:
    phone = Phone(cluster)
    cluster.run(3.0)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n1"})
    assert phone.during(QUIET_S) == []
