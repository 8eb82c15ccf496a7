"""No output suggests a command that loses data while the home may be serving, whichever node is asked."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

import pytest

from gary.spec import Partition
from simulations.host import Host
from simulations.network import Impairment
from tests.gary.cli.support import gary
from tests.simulations.replication.test_replication_commands import Console, it
from tests.simulations.support import soak

__all__ = ["it"]
pytestmark = pytest.mark.long
LOSSY = re.compile(r"gary (promote|release)|--force")
CONDITIONAL = re.compile(r"only if|first make sure that .* is switched off", re.IGNORECASE)


def advice(it: Console, asker: Host) -> list[str]:
    """Return each text of the status, the list of applications, the doctor and the events that has such a command."""
    it.at = asker
    answers = [it.cluster.answer(asker, "status", {"app": "shop"}), it.cluster.answer(asker, "doctor")]
    texts = re.findall(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\"""", repr([answers, asker.agent and asker.agent.events]))
    for command in (["status", "shop"], ["status", "shop", "--verbose"], ["ps"]):
        texts += gary(it.agent, *command).output.splitlines()
    return [text for text in texts if LOSSY.search(text)]


def delay_answers(it: Console) -> None:
    """Requests to the home time out, but its leases and probes do not."""
    slow = Impairment(lambda *ends: it.home.address in ends, lambda link: replace(link, delay_s=(0.55, 0.6)))
    it.cluster.network.impair(slow)


def hide_home_from_one_node(it: Console) -> None:
    pair = {it.home.address, it.at.address}
    it.cluster.network.impair(Impairment(lambda *ends: set(ends) == pair, None))


def lose_engine(it: Console) -> None:
    it.home.engine.go_down()


@pytest.mark.parametrize("mode", [Partition.FAILOVER, Partition.HOLD, soak(Partition.HEAL)])
@pytest.mark.parametrize("fault", [delay_answers, hide_home_from_one_node, lose_engine])
def test_a_serving_home_with_late_copies_is_left_alone(
    it: Console, mode: Partition, fault: Callable[[Console], None]
) -> None:
    it.begin(mode)
    it.home.fails_transfers = True
    fault(it)
    for pause_s in (15.0, 30.0):
        it.cluster.run(pause_s)
        assert {asker.name: found for asker in it.cluster.hosts if (found := advice(it, asker))} == {}
        assert it.world.serving() == [it.home]


def test_a_held_service_is_left_alone_while_its_agent_restarts(it: Console) -> None:
    holders = it.begin(Partition.HOLD)
    it.cluster.stop(it.home)
    it.cluster.run(10.0)
    assert [advice(it, asker) for asker in holders] == [[], []]


@pytest.mark.parametrize("mode", [Partition.FAILOVER, Partition.HOLD])
def test_a_node_that_is_cut_off_says_that_the_service_may_be_running(it: Console, mode: Partition) -> None:
    asker, _ = it.begin(mode)
    it.cluster.cut(asker)
    it.cluster.run(40.0)
    assert it.world.serving() == [it.home]
    found = advice(it, asker)
    assert found
    assert [text for text in found if not CONDITIONAL.search(text)] == []


def test_a_promotion_is_advised_outright_once_the_voters_know_that_the_home_is_fenced(it: Console) -> None:
    asker, _ = it.begin(Partition.FAILOVER)
    it.home.fails_transfers = True
    it.cluster.run(45.0)
    it.cluster.cut(it.home)
    it.cluster.run(6.0)
    assert advice(it, asker) == []
    it.cluster.run(20.0)
    assert it.world.serving() == []
    found = advice(it, asker)
    assert found
    assert not any(map(CONDITIONAL.search, found))
