"""Without a restart policy, a program that has finished stays finished. One that anything else ends starts again."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.compose import load
from gary.protocol import operations as ops
from gary.runtime.base import Container, ContainerState, Health, StartRequest
from gary.runtime.memory import Behaviour
from gary.runtime.other_containers import OtherContainer
from gary.spec import RestartPolicy, Spec, to_json
from simulations.host import Host
from tests.simulations.backups.test_backups import SETTINGS
from tests.simulations.support import asked, cluster_of, growth, is_whole, long, settled

DATA = "volumes: [data:/data]"
REPLICATED = f"{DATA}, x-gary: {{replicate: true, partition: failover}}"


def shop(web: str = "", once: str = "") -> Spec:
    services = f"web: {{image: web, {web}}}, once: {{image: once, {once}}}"
    return load(None, {}, text=f"{{name: shop, services: {{{services}}}, volumes: {{data: }}}}")


class Shop:
    """``once`` and the hooks exit with 0 after 3 s. ``starts`` counts the starts of each service."""

    def __init__(self, spec: Spec | None) -> None:
        self.cluster, self.starts = cluster_of(3, 1, has_private_networks=True), Counter[str]()
        self.cluster.driver.watch_starts(self._started)
        for host in self.cluster.hosts:
            host.engine.behave("once", Behaviour(ends_after_s=3.0, exit_code=0))
        if spec is not None:
            settled(self.cluster, spec).run(4.0)

    def _started(self, host: Host, request: StartRequest) -> None:
        self.starts[request.service.name] += 1

    def find(self, service: str) -> tuple[Host, Container]:
        found = [(host, each) for host in self.cluster.hosts for each in host.engine.present(self.cluster.clock.now)]
        own = (pair for pair in found if pair[1].labels.slot == f"{service}/1")
        return max(own, key=lambda pair: pair[1].started_at_s)

    def ask(self, operation: str, **arguments: object) -> Any:
        named = arguments if operation == "deploy" else {"app": "shop", **arguments}
        answer = self.cluster.answer(self.cluster.live()[0], operation, named)
        self.cluster.run(0.0 if operation == "status" else 20.0)
        return answer

    def assert_settles(self) -> None:
        self.cluster.run(40.0)
        assert list(self.cluster.running()) == ["web/1"]
        assert is_whole(self.cluster, self.cluster.live()[0])

    def end_servers(self, host: Host) -> None:
        """Let the containers exit with 0, as on SIGTERM from an engine that shuts down."""
        for id in host.engine.living(self.cluster.clock.now):
            host.engine.crash(id, self.cluster.clock.now, exit_code=0)


def reboot(shop: Shop, host: Host) -> None:
    shop.cluster.kill(host, with_host=False)
    shop.end_servers(host)
    host.engine.lose_power(shop.cluster.clock.now)
    shop.cluster.start(host)


def restart_engine(shop: Shop, host: Host) -> None:
    shop.end_servers(host)
    shop.cluster.run(2.0)
    host.engine.go_down()
    host.engine.lose_power(shop.cluster.clock.now)
    shop.cluster.run(5.0)
    host.engine.come_up()


def lose(shop: Shop, host: Host) -> None:
    shop.cluster.kill(host)
    shop.cluster.run(60.0)
    shop.cluster.start(host)


def drain(shop: Shop, host: Host) -> None:
    shop.cluster.answer(host, "drain", {})


def move(shop: Shop, host: Host) -> None:
    target = next(each for each in shop.cluster.hosts if each is not host)
    list(shop.cluster.operator(host).command(ops.MOVE, {"app": "shop", "slot": "web", "to": target.name}))


def back_up(shop: Shop, host: Host) -> None:
    list(shop.cluster.operator(host, wait_s=120.0).command(ops.BACKUP, {"app": "shop"}))


@pytest.mark.parametrize(
    ("event", "keys"),
    [
        *((event, "") for event in (reboot, restart_engine, drain)),
        *(long(event, DATA) for event in (reboot, restart_engine, move, back_up)),
        long(lose, ""),
        long(lose, REPLICATED),
    ],
)
@pytest.mark.parametrize("service", ["web", "once"])
def test_a_server_comes_back_and_a_finished_program_does_not(
    event: Callable[[Shop, Host], None], keys: str, service: str
) -> None:
    it = Shop(replace(shop(keys, keys), backup=SETTINGS) if event is back_up else shop(keys, keys))
    if keys == REPLICATED:
        it.cluster.run(30.0)
    event(it, it.find(service)[0])
    it.assert_settles()
    assert it.starts["once"] == 1
    assert it.starts["web"] > 1 or service == "once"


@pytest.mark.parametrize("loses_power", [False, True])
def test_a_program_that_finishes_while_its_agent_is_down_stays_finished(loses_power: bool) -> None:
    it = Shop(shop(DATA, DATA))
    it.cluster.answer(it.cluster.hosts[0], "restart", {"app": "shop", "service": "once"})
    assert it.cluster.run_until(lambda: "once/1" in it.cluster.running(), 10.0)
    it.cluster.run(1.5)
    it.cluster.kill(host := it.find("once")[0], with_host=False)
    it.cluster.run(20.0)
    if loses_power:
        host.engine.lose_power(it.cluster.clock.now)
    it.cluster.start(host)
    it.assert_settles()
    assert (it.starts["once"], growth(it.cluster, 30.0)) == (2, [])


def test_a_server_that_exits_while_its_host_shuts_down_has_not_finished() -> None:
    it = Shop(shop(DATA))
    host, _ = it.find("web")
    assert host.agent is not None
    host.agent.here.advertising.is_shutting_down = True
    it.end_servers(host)
    it.cluster.run(1.0)
    reboot(it, host)
    it.assert_settles()


@pytest.mark.parametrize(("is_agent_down", "stopping_s"), [(False, 80.0), (True, 5.0)])
def test_servers_come_back_after_a_shutdown_that_ended_before_all_had_stopped(
    is_agent_down: bool, stopping_s: float
) -> None:
    services = f"web: {{image: web, {DATA}}}, slow: {{image: slow, {DATA}}}"
    it = Shop(load(None, {}, text=f"{{name: shop, services: {{{services}}}, volumes: {{data: }}}}"))
    host, web = it.find("web")
    if is_agent_down:
        it.cluster.kill(host, with_host=False)
    else:
        it.cluster.driver.input(host, host.life, lambda agent, now: agent.shut_down(now, 30.0))
        assert it.cluster.run_until(lambda: host.agent is None, 40.0)
    host.engine.crash(web.id, it.cluster.clock.now, exit_code=0)
    it.cluster.run(stopping_s)
    host.engine.lose_power(it.cluster.clock.now)
    it.cluster.start(host)
    assert it.cluster.run_until(lambda: sorted(it.cluster.running()) == ["slow/1", "web/1"], 40.0)


def test_a_crashed_server_and_an_unhealthy_one_start_again_in_their_container() -> None:
    it = Shop(shop("healthcheck: {test: [CMD, 'true']}"))
    host, first = it.find("web")
    host.engine.crash(first.id, it.cluster.clock.now)
    it.cluster.run(15.0)
    host.engine.set_health(first.id, Health.UNHEALTHY)
    it.assert_settles()
    assert (it.find("web")[1].id, it.starts["web"]) == (first.id, 3)


def test_the_next_deploy_of_a_file_from_an_earlier_release_ends_the_repeats_and_replaces_nothing() -> None:
    it, new = Shop(None), shop()
    it.ask(
        "deploy", spec=to_json(replace(new, services=tuple(replace(s, restart=RestartPolicy()) for s in new.services)))
    )
    web, repeats = it.find("web"), it.starts["once"]
    changes = it.ask("deploy", spec=to_json(new))["changes"]
    assert {(row["action"], row["detail"]) for row in changes} == {("update", "restart policy always -> on-failure")}
    it.assert_settles()
    assert (it.find("web"), repeats > 2, it.starts["once"] <= repeats + 1) == (web, True, True)


# Commands


@pytest.mark.parametrize("job", ["", "deploy: {mode: replicated-job}"])
def test_start_and_restart_run_a_finished_program_again_and_a_deploy_does_not(job: str) -> None:
    it = Shop(shop(once=job))
    first = it.find("once")[1].id
    commands: list[tuple[str, dict[str, object], int, int]] = [
        ("deploy", {"spec": to_json(shop(once=job))}, 1, 1),
        ("start", {"services": ["web"]}, 1, 1),
        ("start", {"resume": True}, 1, 1),
        ("start", {}, 2, 1),
        ("restart", {}, 3, 2),
        ("deploy", {"spec": to_json(shop(once=job))}, 3, 2),
    ]
    for command, arguments, once, web in commands:
        it.ask(command, **arguments)
        assert (command, it.starts["once"], it.starts["web"]) == (command, once, web)
    assert it.find("once")[1].id == first


@pytest.mark.parametrize("data", ["", long(f", {DATA}")])
def test_hooks_run_whenever_a_command_replaces_their_service_or_starts_it_from_zero(data: str) -> None:
    web = f"pre_start: [image: once, image: once]{data}"
    it = Shop(shop(web))
    commands: list[tuple[str, dict[str, object], int]] = [
        ("restart", {}, 1),
        ("start", {}, 1),
        ("deploy", {"spec": to_json(shop(web))}, 1),
        ("deploy", {"spec": to_json(shop(f"{web}, command: new"))}, 2),
        ("deploy", {"spec": to_json(shop(f"{web}, command: new"))}, 2),
        ("stop", {"services": ["web"]}, 2),
        ("start", {"services": ["web"]}, 3),
        ("restart", {"service": "web", "recreate": True}, 4),
    ]
    for command, arguments, runs in commands:
        it.ask(command, **arguments)
        assert (command, it.starts["web-pre-start-1"], it.starts["web-pre-start-2"]) == (command, runs, runs)
        assert (
            runs == 1
            or command == "stop"
            or it.find("web")[1].started_at_s > it.find("web-pre-start-2")[1].finished_at_s
        )


def test_a_kept_container_that_cannot_start_stays_until_it_can() -> None:
    it = Shop(shop())
    host, first = it.find("web")
    it.ask("stop", services=["web"])
    host.engine.behave("web", Behaviour(refusal="no such device"))
    it.ask("start", services=["web"])
    (row,) = (row for row in it.ask("status")["slots"] if row["service"] == "web")
    assert (row["state"], it.find("web")[1].id, it.find("web")[1].state) == ("failing", first.id, ContainerState.EXITED)
    assert row["reason"].startswith("cannot start the container: no such device")
    assert "gary restart shop/web --recreate" in row["reason"]
    host.engine.behave("web", Behaviour())
    it.assert_settles()
    assert it.find("web")[1].id == first.id


# Take-overs

RUNNING, EXITED, FAILED = {"is_running": True}, {"has_succeeded": True}, {}
FINISHED = {**EXITED, "has_exited_by_itself": True}


@pytest.mark.parametrize(
    ("web", "once", "keys", "runs"),
    [
        (RUNNING, EXITED, "", 0),
        long(RUNNING, EXITED, REPLICATED, 0),
        long(RUNNING, EXITED, f"{REPLICATED}, restart: 'no'", 0),
        (RUNNING, FAILED, "", 1),
        (EXITED, EXITED, "", 1),
        (EXITED, FINISHED, "", 0),
        (EXITED, EXITED, "deploy: {mode: replicated-job}", 0),
    ],
)
def test_a_take_over_does_not_repeat_what_is_known_to_have_finished(
    web: dict[str, Any], once: dict[str, Any], keys: str, runs: int
) -> None:
    it = Shop(None)
    it.cluster.hosts[1].projects.containers = [
        OtherContainer(name, name, "shop", name, 1, **fields) for name, fields in (("web", web), ("once", once))
    ]
    spec = shop("" if REPLICATED in keys else "depends_on: [once]", keys)
    (answer,) = asked(it.cluster, it.cluster.hosts[0], "deploy", {"spec": to_json(spec), "take_over": True})
    it.assert_settles()
    assert [row["name"] for row in answer["take_over"]["containers"] if row["has_finished"]] == ["once"][runs:]
    assert it.starts["once"] == runs
    it.ask("start")
    assert it.starts["once"] == runs + 1
