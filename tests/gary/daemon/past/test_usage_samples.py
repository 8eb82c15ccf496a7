"""Taking, storing and condensing the usage samples of a host."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.host.usage_series import Sample, condense
from gary.core.io.past_requests import HOST, KEEP_S, Steps
from gary.daemon.past import usage_files
from gary.daemon.past.directory import PastDirectory
from gary.daemon.past.usage_sampler import Replica, UsageSampler
from gary.runtime.base import Container, ContainerState, Labels, Usage
from gary.runtime.errors import EngineUnavailable

DAY = Steps(0, 86_400, 60)


@given(
    st.dictionaries(st.integers(0, 500), st.integers(0, 400), min_size=1),
    st.floats(0, 20_000),
    st.floats(0, 40_000),
    st.integers(0, 50),
)
def test_each_step_has_the_mean_and_the_peak_of_its_minutes(loads, since_s, until_s, count_max) -> None:
    steps = Steps.covering(since_s, until_s, count_max)
    assert steps.since_s <= since_s
    assert steps.until_s >= int(until_s)
    assert 1 <= steps.count <= max(1, count_max)
    assert Steps.covering(steps.since_s, steps.until_s, steps.count) == steps, "other nodes find the same steps"
    found = condense((Sample(60 * minute, "web/1", float(load), load, 9) for minute, load in loads.items()), steps)
    for step, start_s in enumerate(range(steps.since_s, steps.until_s, steps.step_s)):
        end_s = min(start_s + steps.step_s, steps.until_s)
        inside = [load for minute, load in loads.items() if start_s <= 60 * minute < end_s]
        figures = [found["web/1"][name][step] for name in ("cpu_percent", "cpu_percent_max", "memory_bytes") if found]
        expected = [sum(inside) / len(inside), max(inside), max(inside)] if inside else [None] * len(figures)
        assert figures == pytest.approx(expected, abs=0.01)


@pytest.mark.parametrize(
    "damage",
    [b'\n[120,"web/1",1.5,7', b"\0" * 100, b'\n[120,"web/1",NaN,1,1,null]', b"\n\xff[", b'\n[1,"a",1.0,-1,1,null]'],
)
def test_a_power_loss_costs_only_the_sample_that_it_has_damaged(tmp_path: Path, damage: bytes) -> None:
    directory, samples = PastDirectory(tmp_path / "past"), [Sample(at_s, "web/1", 1.5, 7, 9) for at_s in (60, 180)]
    usage_files.append(directory, "shop", samples[:1])
    with directory.open("shop", "0.usage", "ab") as file:
        file.write(damage)
    usage_files.append(directory, "shop", samples[1:])
    assert list(usage_files.read(directory, ["shop", "other"], DAY)) == samples


def test_files_expire_after_a_week_and_their_owner_with_the_last_one(tmp_path: Path) -> None:
    directory, now_s = PastDirectory(tmp_path / "past"), time.time()
    for owner, day, age_s in (("shop", 0, KEEP_S + 1), ("shop", 1, KEEP_S - 1), ("wiki", 0, KEEP_S + 1), (HOST, 0, 0)):
        usage_files.append(directory, owner, [Sample(day * 86_400, "web/1", 1.5, 7, 9)])
        os.utime(directory.root / owner / f"{day}.usage", (now_s, now_s - age_s))
    directory.expire(now_s)
    assert directory.owners() == ["shop"]
    assert [file.name for file in directory.files("shop")] == ["1.usage"]


class Engine:
    name = "docker"

    def __init__(self) -> None:
        self.usages: dict[str, Usage] | None = {}

    async def usage(self, container_ids):
        if self.usages is None:
            raise EngineUnavailable("docker", "it is down")
        return {id: self.usages[id] for id in container_ids}


def replica(id: str, started_at_s: float) -> Replica:
    labels = Labels("shop", "web/1", "", "", "")
    return Replica("docker", "shop", Container(id, id, labels, ContainerState.RUNNING, started_at_s=started_at_s))


async def test_cpu_time_counts_only_in_the_minute_in_which_it_was_used(monkeypatch: pytest.MonkeyPatch) -> None:
    engine, clock = Engine(), [1000.0]
    monkeypatch.setattr("gary.daemon.past.usage_sampler.time.time", lambda: clock[0])
    sampler, old, new = UsageSampler({"docker": engine}, Path()), replica("old", 1.0), replica("new", 1150.0)

    async def minute(cpu_s: dict[str, float] | None, *replicas: Replica) -> list[tuple[float, int]]:
        clock[0] += 60
        engine.usages = cpu_s and {id: Usage(clock[0], used_s, 5, 9, 1) for id, used_s in cpu_s.items()}
        found = await sampler.of_replicas(0, replicas)
        return [(sample.cpu_percent, sample.memory_bytes) for sample in found.get("shop", ())]

    assert await minute({"old": 500.0}, old) == []
    assert await minute({"old": 530.0}, old) == [(50.0, 5)]
    assert await minute({"old": 536.0, "new": 15.0}, old, new) == [(35.0, 10)]
    assert await minute(None, new) == []
    assert await minute({"new": 100.0}, new) == []
