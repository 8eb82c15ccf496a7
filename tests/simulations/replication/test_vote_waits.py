"""Each wait that only protects a healthy home has a simulation, which fails when that wait is removed.

The model check removes the waits that prevent two homes.
"""

import inspect

import pytest

from gary.core.replication import participant
from gary.core.replication.failover import vote_wait
from gary.core.replication.failover.records import Kind
from gary.core.replication.group import Group
from gary.spec import Partition
from tests.simulations.replicated import database
from tests.simulations.replication.test_last_writes import stop_agent
from tests.simulations.replication.test_replication import group_on
from tests.simulations.replication.test_voters import DEFAULT, settled


class Losses:
    """Loses some of the group's messages. Gossip still works, so nothing but the waits delays an election."""

    def __init__(self, monkeypatch):
        self.end()
        receive = Group.received

        def received(group, sender, report, **options):
            if sender not in self._senders and report.kind is not self._kind:
                receive(group, sender, report, **options)

        monkeypatch.setattr(Group, "received", received)

    def lose_all_from(self, *hosts):
        self._senders, self._kind = {host.node for host in hosts}, None

    def lose_renewals(self):
        self._senders, self._kind = set(), Kind.RENEW

    def end(self):
        self.lose_all_from()


def _is_unchallenged(world, home, for_s, *, field="attempt"):
    """Run, and return whether no node has stood against ``home``. With the field ``term``: whether none has voted."""
    term = group_on(home).local.record.term
    world.cluster.run(for_s)
    return all(getattr(group_on(host).local.voter, field) <= term for host in world.cluster.live())


def the_home_boots_last(losses):
    world, _, others = settled(3)
    for host in world.cluster.hosts:
        world.cluster.kill(host)
    for host in others:
        world.cluster.start(host)
    return not world.cluster.run_until(lambda: bool(world.serving()), 40.0)


def new_voters_get_no_renewal(losses):
    world, home, (holder, _) = settled(3, Partition.HOLD)
    losses.lose_renewals()
    world.cluster.deploy(home, database(replicate=DEFAULT))
    assert world.cluster.run_until(lambda: holder.node in group_on(holder).local.record.all_voters, 10.0)
    return _is_unchallenged(world, home, 16.0)


def the_home_returns_just_before_the_election(losses):
    world, home, (holder, _) = settled(3)
    losses.lose_all_from(home)
    world.cluster.run(group_on(holder).local.wait.leases_end_at - 1.5 - world.cluster.clock.now)
    losses.lose_renewals()
    return _is_unchallenged(world, home, 2.8)


def voters_that_were_down_hear_a_home_that_is_still_starting(losses):
    world, home, others = settled(3)
    for host in others:
        stop_agent(world, host)
    world.cluster.run(16.0)
    losses.lose_all_from(home)
    for host in others:
        world.cluster.start(host)
    world.cluster.run(25.0)
    losses.lose_renewals()
    return _is_unchallenged(world, home, 12.0, field="term")


def the_holders_lose_contact_while_they_listen(losses):
    world, home, others = settled(3)
    losses.lose_all_from(home)
    world.cluster.run(6.0)
    losses.lose_all_from(home, *others)
    world.cluster.run(15.0)
    losses.lose_all_from(home)
    return _is_unchallenged(world, home, 6.0)


def only_the_candidate_has_listened(losses):
    world, home, (candidate, _) = settled(3)
    losses.lose_all_from(home, candidate)
    world.cluster.run(22.0)
    losses.lose_all_from(home)
    return _is_unchallenged(world, home, 8.0, field="term")


def a_new_home_is_slow_to_renew(losses):
    world, home, others = settled(3)
    world.cluster.kill(home)
    losses.lose_renewals()
    assert world.cluster.run_until(lambda: any(group_on(host).local.voter.is_home for host in others), 25.0)
    return _is_unchallenged(world, next(host for host in others if group_on(host).local.voter.is_home), 10.0)


def a_home_with_heal_dies_soon_after_a_holder_has_booted(losses):
    """The opposite case: the wait after a boot must end when the home is heard."""
    world, home, others = settled(3, Partition.HEAL)
    for host in others:
        world.cluster.kill(host)
        world.cluster.start(host)
    world.cluster.run(20.0)
    world.cluster.kill(home)
    return world.cluster.run_until(lambda: bool(world.serving()), 40.0)


REMOVALS = {
    "the wait after a boot": (the_home_boots_last, "BOOT_WAIT_S if", "WAIT_S if"),
    "the end of that wait": (
        a_home_with_heal_dies_soon_after_a_holder_has_booted,
        "min(self.ends_at, now)",
        "self.ends_at",
    ),
    "the wait of a new voter": (new_voters_get_no_renewal, "self._node in after.all_voters", "False"),
    "the wait after a gap": (the_home_returns_just_before_the_election, "silence_s > GAP_S", "False"),
    "the wait after a shutdown": (voters_that_were_down_hear_a_home_that_is_still_starting, "before.was_down", "False"),
    "listening as a candidate": (
        the_holders_lose_contact_while_they_listen,
        "record.has_majority({candidate, *reached})",
        "True",
    ),
    "the pause of listening in a gap": (the_holders_lose_contact_while_they_listen, "silence_s <= GAP_S", "True"),
    "listening as a voter": (only_the_candidate_has_listened, "candidate in reached", "True"),
    "listening for a new home": (a_new_home_is_slow_to_renew, "after.term != before.term", "False"),
}
"""For each rule: the simulation that needs it, its text in ``vote_wait``, and a replacement that removes it."""


@pytest.mark.parametrize("simulation", list(dict.fromkeys(simulation for simulation, *_ in REMOVALS.values())))
def test_the_voters_wait_as_long_as_needed_when(simulation, monkeypatch):
    assert simulation(Losses(monkeypatch))


@pytest.mark.long
@pytest.mark.parametrize("rule", REMOVALS)
def test_a_simulation_fails_without(rule, monkeypatch):
    simulation, old, new = REMOVALS[rule]
    source, mutant = inspect.getsource(vote_wait), {}
    assert source.count(old) == 1
    exec(source.replace(old, new), mutant)
    monkeypatch.setattr(participant, "VoteWait", mutant["VoteWait"])

    assert not simulation(Losses(monkeypatch))
