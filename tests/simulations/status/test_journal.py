"""The journal, compared with what clients have seen in a simulated cluster."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

import pytest

from gary.core.io.effects import Event
from gary.core.io.journal_entries import Entry, encode_entry
from gary.core.journal.absences import absences
from gary.core.messaging.messages import JournalEntries
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, RestartCondition, RestartPolicy, Service, Spec
from simulations.host import WALL_S
from tests.simulations.support import app, asked, cluster_of, settled

pytestmark = pytest.mark.long

ALWAYS = RestartPolicy(RestartCondition.ANY, delay_s=2.0)
SHOP = Spec(
    "shop",
    (
        Service("site", "site", restart=ALWAYS, healthcheck=Healthcheck(("CMD", "true"), interval_s=1.0)),
        Service("web", "web", restart=ALWAYS, replicas=2, replicas_per_node_max=2),
    ),
)
EARLY_S, LATE_S = 4.0, 14.0
"""A lost host was last heard some probes before its end. A replica that has failed twice is trusted after 10 s."""


def events(cluster, name="shop", host=None, **arguments):
    host = host or next(each for each in cluster.live() if each.agent.deployments or not name)
    return [each for each in asked(cluster, host, "events", {"app": name, **arguments}) if "at" in each]


def timeline(cluster):
    return cluster.answer(next(each for each in cluster.live() if each.agent.deployments), "timeline", {"app": "shop"})


def outages(cluster):
    return [(each["state"], each["cause"]) for each in timeline(cluster)["outages"]]


def container_of(cluster, slot):
    present = ((host, each) for host in cluster.live() for each in host.engine.present(cluster.clock.now))
    return next((host, it) for host, it in present if it.labels.slot == slot and it.state is ContainerState.RUNNING)


@dataclass
class Seen:
    """A time in which no container of ``service`` could answer a client. ``cause``: words that must explain it."""

    service: str
    start_s: float
    cause: str
    end_s: float = float("inf")


class Night:
    """Breaks ``SHOP`` at random, while clients ask the engines, and not Gary, whether each service works."""

    def __init__(self, seed):
        self.rng, self.cluster = random.Random(seed), settled(cluster_of(4, seed), SHOP)
        self.seen, self.exits, self.cause, self.cut, self.without_agent = [], [], "", None, []
        self.run(15.0)

    @property
    def now_s(self):
        return WALL_S + self.cluster.clock.now

    def run(self, seconds):
        for _ in range(int(seconds * 5)):
            hosts = (host for host in self.cluster.hosts if host is not self.cut)
            working = {
                each.labels.slot.partition("/")[0]
                for host in hosts
                for each in host.engine.present(self.cluster.clock.now)
                if each.state is ContainerState.RUNNING and each.health in (Health.NONE, Health.HEALTHY)
            }
            ongoing = {each.service: each for each in self.seen if each.end_s > self.now_s}
            for name in ("site", "web"):
                if name in working and name in ongoing:
                    ongoing[name].end_s = self.now_s
                elif name not in working and name not in ongoing:
                    self.seen.append(Seen(name, self.now_s, self.cause))
            self.cluster.run(0.2)

    def crash(self):
        slots = self.rng.choice([["site/1"], ["web/1"], ["web/1", "web/2"]])
        code = 2 + len(self.exits)
        self.cause = f"exited with code {code}"
        for slot in slots:
            host, container = container_of(self.cluster, slot)
            host.engine.crash(container.id, self.cluster.clock.now, code)
            self.cluster.driver.engine_changed(host)
            self.exits.append((slot, f"the container {self.cause}", self.now_s))

    def fail_check(self):
        (host, container), self.cause = container_of(self.cluster, "site/1"), "the health check failed"
        host.engine.set_health(container.id, Health.UNHEALTHY)
        self.cluster.driver.engine_changed(host)

    def victim(self):
        host, _ = container_of(self.cluster, self.rng.choice(["site/1", "web/1"]))
        self.cause = f"the host {host.name} was"
        return host

    def lose_power(self):
        self.cluster.kill(host := self.victim())
        self.run(self.rng.choice([8.0, 40.0]))
        self.cluster.start(host)

    def cut_off(self):
        self.cut = self.victim()
        self.cluster.cut(self.cut)
        self.run(30.0)
        self.cut = self.cluster.heal()

    def lose_agent(self):
        self.cluster.kill(host := self.victim(), with_host=False)
        self.without_agent.append(self.now_s)
        self.run(12.0)
        self.cluster.start(host)

    def replace_every_host(self):
        for host in list(self.cluster.hosts):
            self.cluster.start(new := self.cluster.add())
            assert self.cluster.join(new, self.cluster.live()[-2]).error is None
            self.run(5.0)
            self.cause = f"the host {host.name} was lost"
            self.cluster.kill(host)
            self.run(50.0)


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 30))])
def test_the_journal_has_each_outage_that_clients_saw_and_no_other_after_every_host_is_replaced(seed):
    night = Night(seed)
    faults = [night.crash, night.crash, night.fail_check, night.lose_power, night.cut_off, night.lose_agent]
    for fault in night.rng.sample(faults, len(faults)):
        fault()
        night.run(45.0)
    night.replace_every_host()

    found = timeline(night.cluster)["outages"]
    down = [each for each in found if each["state"] == "down"]
    assert len(night.seen) >= 3
    for seen in night.seen:
        own = [it for it in down if it["service"] == seen.service and -EARLY_S < it["at"] - seen.start_s < 1.0]
        assert len(own) == 1, (seen, found)
        assert seen.cause in own[0]["cause"]
        assert -1.0 < own[0]["until"] - seen.end_s < LATE_S, (seen, own)
    assert len(down) == len(night.seen), (night.seen, down)
    for gap in (each for each in found if each["state"] == "unknown"):
        assert any(abs(gap["at"] - at_s) < EARLY_S for at_s in night.without_agent), gap

    logged = events(night.cluster)
    exits = sorted((each["slot"], each["message"], each["at"]) for each in logged if each["kind"] == "exit")
    assert exits == [(slot, text, pytest.approx(at_s, abs=1.0)) for slot, text, at_s in sorted(night.exits)]
    assert sum(each["kind"] == "outage" for each in logged) == len(found)
    deaths = [each["message"] for each in events(night.cluster, "") if each["at"] > night.now_s - 4 * 56]
    assert [text for text in deaths if text.endswith("is dead")] == [f"node n{number} is dead" for number in range(4)]


def test_the_time_without_an_agent_is_unknown_and_not_healthy():
    cluster = settled(cluster_of(3, 1), app(1))
    host, _ = container_of(cluster, "web/1")
    cluster.kill(host, with_host=False)
    cluster.run(15.0)
    cluster.start(host)
    cluster.run(15.0)
    assert outages(cluster) == [("unknown", f"the agent on {host.name} was not running")]
    assert [each["health"] for each in timeline(cluster)["slots"]["web/1"]] == [
        "starting",
        "healthy",
        "unknown",
        "healthy",
    ]


def test_a_container_that_is_removed_by_hand_is_the_cause_of_its_outage():
    cluster = settled(cluster_of(1, 1), app(1))
    cluster.run(5.0)
    host, container = container_of(cluster, "web/1")
    host.engine.vanish(container.id)
    cluster.driver.engine_changed(host)
    cluster.run(20.0)
    assert outages(cluster) == [("down", "web/1 on n0: the container was removed outside Gary, with its logs")]


def test_a_restart_after_a_failed_health_check_is_logged():
    cluster = settled(cluster_of(1, 1), SHOP)
    host, container = container_of(cluster, "site/1")
    host.engine.set_health(container.id, Health.UNHEALTHY)
    cluster.driver.engine_changed(host)
    cluster.run(30.0)
    assert [each["message"] for each in events(cluster) if each["kind"] == "container"] == [
        "stopping the container, whose health check has failed"
    ]


def test_a_host_was_cut_off_although_its_tunnel_answers_again_before_its_agent():
    def report(node, at_s, state, about):
        return Entry(node, node, Event(at_s, "member", "", "shop", "", state, about, ("web/1",), about), 1, at_s)

    losses = [report(node, 10.0, "lost", about) for node, about in ("ba", "ca", "ab", "ac")]
    returns = [report("b", 34.0, "unwatched", "a"), report("c", 35.0, "back", "a")]
    late = [report("b", 35.2, "unwatched", "a"), report("b", 36.0, "back", "a")]
    found = absences([*losses, *returns, *late])["a"]
    assert [(it.health, it.end_s, it.cause) for it in found] == [
        ("down", 35.0, "the host a was cut off from the others")
    ]


def test_a_single_host_remembers_its_power_loss_without_claiming_to_know_its_time():
    cluster = settled(cluster_of(1, 1), app(1))
    cluster.run(5.0)
    cluster.kill(cluster.hosts[0])
    cluster.run(600.0)
    cluster.start(cluster.hosts[0])
    cluster.run(20.0)
    (outage,) = timeline(cluster)["outages"]
    assert outage["message"].startswith("web was down for up to 10 min")
    assert outage["cause"] == "the host n0 was off or restarting"


def test_a_host_that_dies_with_a_failing_replica_leaves_its_failures_and_its_loss():
    cluster = settled(cluster_of(3, 1), app(1, restart=ALWAYS))
    host, container = container_of(cluster, "web/1")
    host.engine.behave("img", Behaviour(ends_after_s=0.2, exit_code=3))
    host.engine.crash(container.id, cluster.clock.now, 3)
    cluster.driver.engine_changed(host)
    cluster.run(3.0)
    cluster.kill(host)
    cluster.run(40.0)
    assert outages(cluster) == [("down", f"web/1 on {host.name}: the container exited with code 3")]
    assert [each["host"] for each in timeline(cluster)["slots"]["web/1"] if each["is_lost"]] == [host.name]


def test_deploying_scaling_draining_and_stopping_are_no_outages():
    cluster = settled(cluster_of(3, 1), app(2))
    settled(cluster, app(2, image="new"))
    for operation, arguments in (("scale", {"services": {"web": 1}}), ("stop", {}), ("start", {})):
        cluster.answer(cluster.hosts[0], operation, {"app": "shop", **arguments})
        cluster.run(15.0)
    assert cluster.command(container_of(cluster, "web/1")[0], "drain", {}).error is None
    cluster.run(15.0)
    assert outages(cluster) == []


def test_stopping_a_service_ends_the_outage_of_its_lost_host():
    cluster = settled(cluster_of(3, 1), app(3, replicas_per_node_max=1))
    host, _ = container_of(cluster, "web/3")
    cluster.kill(host)
    cluster.run(30.0)
    cluster.answer(cluster.live()[0], "stop", {"app": "shop"})
    cluster.run(30.0)
    assert outages(cluster) == []
    assert all(span["until"] for spans in timeline(cluster)["slots"].values() for span in spans)


def test_a_job_that_fails_every_run_is_down_and_its_repeats_are_counted():
    job = Service("report", "broken", schedule="* * * * *", restart=RestartPolicy(RestartCondition.NONE), is_job=True)
    cluster = cluster_of(1, 1)
    cluster.hosts[0].engine.behave("broken", Behaviour(ends_after_s=1.0, exit_code=4))
    settled(cluster, replace(app(1), services=(job,))).run(600.0)
    assert outages(cluster) == [("down", "report/1 on n0: scheduled run failed: the container exited with code 4")]
    assert [each.get("count", 1) for each in events(cluster) if each["kind"] == "schedule"] == [1, 1, 8]


def test_events_are_chosen_by_time_and_an_outage_that_reaches_into_it_is_among_them():
    cluster = settled(cluster_of(1, 1), app(1, restart=ALWAYS))
    host, container = container_of(cluster, "web/1")
    host.engine.crash(container.id, cluster.clock.now)
    cluster.driver.engine_changed(host)
    crashed_s = WALL_S + cluster.clock.now
    cluster.run(20.0)
    assert [each["kind"] for each in events(cluster, since=crashed_s + 0.5, until=crashed_s + 0.6)] == ["outage"]
    assert [each["message"] for each in events(cluster, tail=1)] == ["healthy"]


def test_only_members_have_a_journal_and_it_goes_with_the_application():
    cluster = settled(cluster_of(4, 1), app(1))
    cluster.run(5.0)
    assert [set(host.journals) - {""} for host in cluster.hosts] == [set(it.agent.deployments) for it in cluster.hosts]
    assert not all(host.agent.deployments for host in cluster.hosts)
    cluster.answer(next(host for host in cluster.hosts if host.agent.deployments), "remove", {"app": "shop"})
    cluster.run(20.0)
    assert [list(host.journals) for host in cluster.hosts] == [[""]] * 4
    left = (each for host in cluster.hosts for each in events(cluster, "", host) if each["deployment"] == "shop")
    assert {each["kind"] for each in left} == {"removed"}


def test_a_node_that_is_no_member_can_neither_read_nor_write_a_journal():
    cluster = settled(cluster_of(4, 1), app(1))
    (outsider,) = (host.agent.here for host in cluster.hosts if not host.agent.deployments)
    member = next(host for host in cluster.hosts if host.agent.deployments)
    (id,) = member.agent.deployments
    forged = Entry(outsider.node, "other", Event(WALL_S, "deploy", "forged"), 1, WALL_S)
    message = JournalEntries(id, {}, {outsider.node: 1}, {outsider.node: [encode_entry(1, forged)]})
    outsider.outbox.send(member.node, message)
    reply = outsider.tasks.call(member.node, ops.LOCAL_EVENTS, {"marks": {id: {}, "": {}}}, 5.0)
    cluster.act(cluster.host_of(outsider.node), lambda agent, now: agent.here.take_effects())
    cluster.run(2.0)
    assert [part["deployment"] for part in reply.result()["parts"]] == [""]
    assert "forged" not in str(events(cluster))


def test_a_host_gets_its_own_entries_back_and_idle_hosts_save_and_send_none():
    cluster = settled(cluster_of(3, 1), app(1))
    host, _ = container_of(cluster, "web/1")
    cluster.run(5.0)
    before = events(cluster)
    cluster.kill(host, with_host=False)
    host.journals.clear()
    cluster.start(host)
    cluster.run(30.0)
    sent, files = [], [dict(each.journals) for each in cluster.hosts]
    cluster.network.send_aside = lambda *frame: sent.append(frame)
    cluster.run(120.0)
    assert (sent, [each.journals for each in cluster.hosts]) == ([], files)
    for other in (each for each in cluster.hosts if each is not host):
        cluster.kill(other)
    cluster.run(30.0)
    assert [each for each in events(cluster) if each["kind"] != "outage"][: len(before)] == before
