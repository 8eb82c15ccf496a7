"""A node's grade is the worst that is known about it, and a group moves only to a better node."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product
from types import SimpleNamespace
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.deployments.scheduling.suitability import AssessingNode
from gary.core.host.resources import AvailableResources
from gary.core.replication.fitness import SelfReport, fitness_of, is_worth_moving
from gary.model.host_faults import Condition, HostFault
from gary.model.identity import Generation
from gary.spec import Service, Spec

NODE, LIVE, DEAD = "a" * 32, "b" * 32, "c" * 32
ROOM = AvailableResources(NODE, runtimes=("docker",), free_cpus=1.0, free_memory_bytes=2**30, free_containers=1)
DATABASE = Service("db", image="img")
SILENT = SelfReport()


@dataclass(frozen=True)
class Known:
    """What is known about ``NODE``. By default nothing is wrong with it."""

    faults: tuple[HostFault, ...] = ()
    unreachable: tuple[str, ...] = ()
    room: AvailableResources | None = ROOM
    said: SelfReport = SILENT

    def fitness(self, service: Service = DATABASE) -> Fitness:
        cluster = SimpleNamespace(
            alive={NODE, LIVE},
            faults={NODE: self.faults, LIVE: tuple(HostFault)},
            unreachable={NODE: self.unreachable},
            room={NODE: self.room}.get,
            is_compatible=lambda node: True,
        )
        here = SimpleNamespace(cluster=cluster, networks=SimpleNamespace(lacking=lambda nodes: []))
        state = State(specs={Generation(NODE, 1, LIVE): Spec("shop", (service,))})
        return fitness_of(cast("AssessingNode", here), state, ["db/1"], NODE, self.said)


KNOWN = st.builds(
    Known,
    st.lists(st.sampled_from(HostFault), unique=True, max_size=3).map(tuple),
    st.sampled_from([(), (LIVE,), (DEAD,)]),
    st.sampled_from([ROOM, None, replace(ROOM, accepting=False), replace(ROOM, free_containers=0)]),
    st.builds(SelfReport, st.sampled_from(["", "disk errors"]), st.sampled_from(["", "no image"]), st.booleans()),
)


@given(KNOWN)
def test_the_worst_finding_gives_the_grade_and_the_reason(known: Known) -> None:
    parts = [Known(unreachable=known.unreachable), Known(room=known.room), Known(said=known.said)]
    alone = [part.fitness() for part in (*parts, *(Known((fault,)) for fault in known.faults))]
    fitness = known.fitness()

    assert fitness in alone
    assert fitness.grade == max(each.grade for each in alone)
    assert bool(fitness.reason) == (fitness.grade is not Grade.ABLE)


@given(KNOWN)
def test_a_busy_draining_or_partly_unreachable_node_is_only_limited(known: Known) -> None:
    is_limited = known.room != ROOM or LIVE in known.unreachable
    assert replace(known, faults=(), said=SILENT).fitness().grade is (Grade.LIMITED if is_limited else Grade.ABLE)


@given(KNOWN)
def test_a_home_gives_way_to_an_able_holder_exactly_if_it_is_broken(known: Known) -> None:
    is_broken = bool(known.faults) or known.said != SILENT
    assert is_worth_moving(known.fitness().grade, Grade.ABLE, is_running=True) == is_broken


@given(KNOWN)
def test_a_node_is_unable_exactly_if_it_cannot_start_the_service(known: Known) -> None:
    blocking = {HostFault.ENGINE_NOT_RESPONDING, HostFault.CANNOT_START_CONTAINERS, HostFault.STATE_UNWRITABLE}
    blocking |= {HostFault.NETWORK_NOT_CONFIGURED, HostFault.ENGINE_NETWORKS_BROKEN}
    assert (known.fitness().grade is Grade.UNABLE) == bool(known.said.obstacle or blocking.intersection(known.faults))


@given(KNOWN)
def test_container_networks_do_not_matter_to_a_service_that_uses_none(known: Known) -> None:
    service = replace(DATABASE, network_mode="host")
    others = tuple(fault for fault in known.faults if fault.condition is not Condition.NETWORK)
    assert known.fitness(service) == replace(known, faults=others, unreachable=()).fitness(service)


@pytest.mark.parametrize("is_running", [False, True])
def test_a_group_moves_only_from_a_broken_home_to_a_better_holder(is_running: bool) -> None:
    moves = {pair for pair in product(Grade, Grade) if is_worth_moving(*pair, is_running=is_running)}
    to_working = set(product([Grade.FAULTY, Grade.UNABLE], [Grade.ABLE, Grade.LIMITED]))
    assert moves == (to_working if is_running else {*to_working, (Grade.UNABLE, Grade.FAULTY)})
