"""Tests of the node's record of its containers, and of the events logged when an engine goes down or comes back."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from typing import Any

import pytest

from gary.core.host.engines import START_ENGINE, Engines
from gary.core.io.effects import StopContainer
from gary.runtime.base import Capacity, Container, ContainerState, Labels, StartRequest
from gary.spec import RuntimeName
from tests.gary.facts import A, service

CAPACITY = Capacity(4.0, 1 << 30, "x86_64")


def container(id: str, slot: str = "web/1") -> Container:
    return Container(id, id, Labels("shop", slot, "g", "f", A), ContainerState.RUNNING)


def request(slot: str = "web/1") -> StartRequest:
    return StartRequest("name", "shop", Labels("shop", slot, "g", "f", A), service(), "1")


@dataclass
class Host:
    """Two engines and the events logged about them. If ``answers`` is set, ``docker`` has reported one container."""

    logged: list[str] = field(default_factory=list)
    are_named: bool = True
    answers: bool = True
    emitted: list[Any] = field(default_factory=list)

    def __post_init__(self) -> None:
        numbers = itertools.count(1)
        self.engines = Engines(
            ("docker", "process"), lambda: next(numbers), self.emitted.extend, self.log_event, are_named=self.are_named
        )
        self.engines.start(1.0)
        if self.answers:
            self.engines.observed("docker", [container("one")], CAPACITY, 2.0, "")

    def log_event(self, kind: str, message: str) -> None:
        self.logged.append(f"{kind}: {message}")


def ids(engines: Engines) -> list[str]:
    return [container.id for container in engines.containers()]


def test_an_engine_is_down_until_it_responds_and_an_unknown_engine_is_down_since_the_start() -> None:
    engines = Host().engines
    assert (engines.away(), engines.answering()) == (["process"], ["docker"])
    assert engines.away_since("process") == engines.away_since("podman") == engines.away_since(None) == 1.0
    assert engines.away_since("docker") is None


def test_an_outage_and_a_recovery_are_each_logged_once_and_the_capacity_is_remembered() -> None:
    host = Host()
    assert host.logged == []
    for now in (3.0, 4.0):
        host.engines.observed("docker", None, None, now, "no socket")
    assert host.engines.away_since("docker") == 3.0
    assert ids(host.engines) == []
    for now in (5.0, 6.0):
        host.engines.observed("docker", [container("two")], None, now, "")
    assert ids(host.engines) == ["two"]
    assert host.engines.capacity(["docker"]) == (4.0, 1 << 30)
    assert host.logged == [
        f"engine: cannot reach the docker runtime: no socket; {START_ENGINE}",
        "engine: the docker runtime is reachable again",
    ]


def test_containers_whose_processes_are_alive_are_tracked_while_their_engine_is_down() -> None:
    engines = Host().engines
    engines.observed("docker", [container("one"), container("two")], None, 3.0, "")
    engines.observed("docker", None, None, 4.0, "it hangs")
    assert engines.living() == []
    assert engines.programs_seen("docker", ["two", "a stranger's"])
    assert not engines.programs_seen("docker", ["two", "a stranger's"])
    assert ([alive.id for alive in engines.living()], engines.containers()) == (["two"], [])
    engines.observed("docker", [container("one")], None, 5.0, "")
    assert engines.living() == []


def test_a_configured_engine_that_never_responded_is_logged_once() -> None:
    host = Host(answers=False)
    for now in (2.0, 3.0):
        host.engines.observed("docker", None, None, now, "no socket")
    assert host.logged == [f"engine: cannot reach the docker runtime: no socket; {START_ENGINE}"]
    for now in (4.0, 5.0):
        host.engines.observed("docker", [], CAPACITY, now, "")
    assert host.logged[1:] == ["engine: the docker runtime is reachable"]


def test_auto_detected_engines_are_logged_only_if_none_responds() -> None:
    host = Host(answers=False, are_named=False)
    host.engines.observed("docker", None, None, 2.0, "no socket")
    host.engines.observed("process", [], CAPACITY, 2.0, "")
    host.engines.observed("docker", None, None, 3.0, "no socket")
    assert host.logged == []
    host = Host(answers=False, are_named=False)
    for now in (2.0, 3.0, 4.0):
        host.engines.observed("docker", None, None, now, "no socket")
        host.engines.observed("process", None, None, now, "no room")
    assert sorted(host.logged) == [
        f"engine: cannot reach the docker runtime: no socket; {START_ENGINE}",
        f"engine: cannot reach the process runtime: no room; {START_ENGINE}",
    ]


def test_starts_and_stops_take_effect_before_the_engine_is_polled_again() -> None:
    host = Host()
    engines = host.engines
    engines.launch("docker", request("web/2"))
    (start,) = host.emitted
    ended = engines.operated(start.operation, container("two", "web/2"), "")
    assert ended is not None
    assert (ended.deployment, ended.slot) == ("shop", "web/2")
    assert ids(engines) == ["one", "two"]
    engines.stop_container("shop", "web/1", container("one"), 5.0)
    stop = host.emitted[-1]
    assert stop == StopContainer(2, "docker", "one", 5.0)
    assert engines.is_being_stopped(container("one"))
    assert engines.operated(stop.operation, None, "") is not None
    assert ids(engines) == ["two"]
    assert not engines.is_being_stopped(container("one"))


def test_an_operation_that_failed_or_is_not_known_changes_nothing() -> None:
    host = Host()
    engines = host.engines
    engines.stop_container("shop", "web/1", container("one"), 5.0)
    (stop,) = host.emitted
    assert engines.operated(stop.operation, None, "busy") is not None
    assert engines.operated(stop.operation, None, "") is None
    assert engines.operated(99, container("two"), "") is None
    assert ids(engines) == ["one"]
    engines.stop_container("shop", "web/1", container("gone"), 5.0)
    assert host.emitted == [stop]


@pytest.mark.parametrize(
    ("asked", "image", "kept_by"),
    [
        (RuntimeName.DOCKER, "img", "docker"),
        (RuntimeName.PROCESS, "", "process"),
        (RuntimeName.ANY, "img", "docker"),
        (RuntimeName.ANY, "", "docker"),
    ],
)
def test_a_service_for_any_runtime_goes_to_an_engine_that_responds(
    asked: RuntimeName, image: str, kept_by: str
) -> None:
    engines = Host().engines
    assert engines.runtime_for(service(runtime=asked, image=image)) == kept_by
    engines.observed("docker", None, None, 3.0, "")
    engines.observed("process", [], CAPACITY, 3.0, "")
    elsewhere = "process" if asked is RuntimeName.ANY else kept_by
    assert engines.runtime_for(service(runtime=asked, image=image)) == elsewhere
