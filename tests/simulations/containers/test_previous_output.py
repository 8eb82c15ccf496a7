"""Tests that hosts store the output of failed containers, and that commands show it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from gary.cli.containers import failed_container_logs
from gary.cli.deploy.deploy_wait import wait_until_converged
from gary.cli.exit_codes import NotConverged
from gary.core.access.trust.keys import KeyPair
from gary.core.containers.failure_logs import SLOTS_MAX
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.runtime.base import Health, LogChunk
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Healthcheck, Order, RestartCondition, RestartPolicy, Spec, Update
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Tap, app, cluster_of, settled

OUTPUT, CHECK_OUTPUT = "cannot open shop.db", "connection refused by 127.0.0.1"
CHECK = Healthcheck(("CMD", "true"))


class Shop:
    """A client for the application ``shop`` that sends commands through the host ``at``, as the CLI does."""

    def __init__(self, cluster: Cluster, spec: Spec) -> None:
        self.cluster = cluster
        for host in cluster.hosts:
            host.engine.behave("bad", Behaviour(-1.0, 0.5, 3, output=f"starting\n{OUTPUT}\n".encode()))
            host.engine.behave("sick", Behaviour(-1.0, output=b"listening\n", check_output=CHECK_OUTPUT))
        settled(cluster, spec)
        self.at = cluster.hosts[0]

    def call(self, operation: Operation, **arguments: Any) -> Any:
        return self.cluster.answer(self.at, operation.name, {"app": "shop", **arguments})

    def stream(self, operation: Operation, **arguments: Any) -> Iterator[Mapping[str, Any]]:
        return self.cluster.operator(self.at).command(operation, {"app": "shop", **arguments})

    def previous(self, **arguments: Any) -> list[Mapping[str, Any]]:
        return [item for item in self.stream(ops.LOGS, previous=True, **arguments) if item]

    def run(self, seconds: float) -> None:
        """Advance the time, then fail the health checks of containers of the image ``sick``."""
        self.cluster.run(seconds)
        for host in self.cluster.hosts:
            for container in host.engine.present(self.cluster.clock.now):
                if container.health is Health.STARTING and host.engine.logs(container.id) == (
                    LogChunk("stdout", b"listening\n"),
                ):
                    host.engine.set_health(container.id, Health.UNHEALTHY)

    def failed_deploy(self, spec: Spec) -> str:
        """Deploy ``spec``, expect it to fail, and return the error that ``gary deploy`` prints."""
        answer = self.cluster.deploy(self.at, spec).item
        client: Any = self
        with pytest.raises(NotConverged) as raised:
            wait_until_converged(
                client,
                "shop",
                answer["generation"],
                90.0,
                stamp=answer["stamp"],
                clock=lambda: self.cluster.clock.now,
                sleep=lambda seconds: self.run(1.0),
            )
        return str(raised.value)

    def hosts_with(self, text: str) -> list[Host]:
        return [host for host in self.cluster.hosts if text in repr(host.storage.load().records)]


def texts(item: Mapping[str, Any]) -> list[str]:
    return [line["line"] for line in item["lines"]]


@pytest.mark.long
@pytest.mark.parametrize("order", Order)
@pytest.mark.parametrize(("image", "expected"), [("bad", OUTPUT), ("sick", f"health check: {CHECK_OUTPUT}")])
def test_a_deploy_that_rolls_back_prints_what_the_failed_container_wrote(
    image: str, expected: str, order: Order
) -> None:
    update = Update(order=order, failure_action=FailureAction.ROLLBACK)
    shop = Shop(cluster_of(2, 1), app(1, healthcheck=CHECK, update=update))
    output = shop.failed_deploy(app(1, image=image, healthcheck=CHECK, update=update))
    assert "rolled back" in output
    assert "web/1 (generation 2) failed on" in output
    assert f"  | {expected}\n" in output
    assert bool(failed_container_logs.failing_checks(shop.call(ops.STATUS))) == (image == "sick")
    settled(shop.cluster, app(1, image="fixed", healthcheck=CHECK, update=update))
    assert shop.call(ops.STATUS)["failures"] == []
    assert len(shop.previous()) == 1


def test_output_is_readable_through_any_node_and_stored_only_on_its_host_until_the_removal() -> None:
    cluster, tap = cluster_of(3, 1), Tap()
    update = Update(failure_action=FailureAction.ROLLBACK)
    shop = Shop(cluster, app(1, resilience=2, update=update))
    cluster.watch(tap)
    shop.failed_deploy(app(1, resilience=2, image="bad", update=update))
    (runner,) = shop.hosts_with(OUTPUT)
    cluster.restart(runner)
    cluster.run(10.0)
    for shop.at in cluster.hosts:
        (item,) = shop.previous()
        assert (item["node_name"], item["reason"]) == (runner.name, "the container exited with code 3")
        assert texts(item) == ["starting", OUTPUT]
        assert [texts(failure) for failure in shop.previous(service="web", index="1", tail=1)] == [[OUTPUT]]
        assert shop.previous(service="db") == shop.previous(service="web", index="2") == []
    assert shop.hosts_with(OUTPUT) == [runner]
    assert not any(
        OUTPUT in repr(held.state) for host in cluster.hosts if host.agent for held in host.agent.deployments.values()
    )
    outsider = next(host for host in cluster.hosts if host.agent and not host.agent.deployments)
    assert not any(OUTPUT.encode() in frame for _, peer, frame in tap.sent if peer.node == outsider.node)
    with pytest.raises(CommandError) as refused:
        list(cluster.operator(outsider, KeyPair(bytes(32))).command(ops.LOGS, {"app": "shop", "previous": True}))
    assert refused.value.code is ErrorCode.REFUSED

    shop.call(ops.REMOVE)
    cluster.run(10.0)
    assert shop.hosts_with(OUTPUT) == []


@pytest.mark.long
def test_a_host_that_leaves_the_deployment_keeps_no_output() -> None:
    shop = Shop(cluster_of(3, 1), app(1, resilience=1))
    assert f"  | {OUTPUT}\n" in shop.failed_deploy(app(1, resilience=1, image="bad"))
    shop.cluster.run(300.0)
    assert shop.hosts_with(OUTPUT) == [host for host in shop.cluster.hosts if host.agent and host.agent.deployments]
    assert len(shop.hosts_with(OUTPUT)) == 1


def test_the_last_run_of_a_crash_loop_is_kept_and_a_clean_update_does_not_replace_it() -> None:
    shop = Shop(cluster_of(1, 1), app(1))
    engine = shop.at.engine
    for text in ("first", "second"):
        shop.cluster.run(20.0)
        (container,) = engine.present(shop.cluster.clock.now)
        engine.write(container.id, LogChunk("stderr", text.encode()))
        engine.crash(container.id, shop.cluster.clock.now)
    shop.cluster.run(5.0)
    settled(shop.cluster, app(1, image="next"))
    assert [failure["lines"] for failure in shop.previous()] == [[{"stream": "stderr", "line": "second"}]]


@pytest.mark.long
@pytest.mark.parametrize("exit_code", [None, 0, 143, 3])
def test_a_reboot_does_not_replace_the_kept_output_but_a_crash_meanwhile_does(exit_code: int | None) -> None:
    update = Update(failure_action=FailureAction.ROLLBACK)
    shop = Shop(cluster_of(1, 1), app(1, update=update))
    shop.failed_deploy(app(1, image="bad", update=update))
    cluster, host = shop.cluster, shop.at
    (container,) = host.engine.present(cluster.clock.now)
    cluster.kill(host, with_host=exit_code is None)
    if exit_code is not None:
        host.engine.crash(container.id, cluster.clock.now, exit_code)
    cluster.start(host)
    cluster.run(20.0)
    assert [OUTPUT in texts(failure) for failure in shop.previous()] == [exit_code != 3]


@pytest.mark.long
def test_a_host_keeps_the_output_of_a_bounded_number_of_slots() -> None:
    shop = Shop(cluster_of(1, 1), app(0))
    shop.cluster.deploy(shop.at, app(SLOTS_MAX + 2, image="bad", restart=RestartPolicy(RestartCondition.NONE)))
    shop.cluster.run(20.0)
    assert shop.at.agent is not None
    assert (len(shop.previous()), shop.at.agent.counters["failures_dropped"]) == (SLOTS_MAX, 2)
    assert repr(shop.at.storage.load().records).count(OUTPUT) == SLOTS_MAX


@pytest.mark.long
def test_warnings_name_members_that_do_not_respond() -> None:
    cluster = Cluster(3, 1)
    lost = cluster.hosts[2]
    cluster.form()
    shop = Shop(cluster, app(3))
    cluster.kill(lost)
    warnings: list[str] = []
    with pytest.raises(CommandError, match="no logs of a failed container are stored for shop"):
        failed_container_logs.previous(shop.stream(ops.LOGS, previous=True), "shop", warnings.append)
    assert warnings == [
        f"warning: cannot get the logs of failed containers from {lost.name}: the node is not responding"
    ]
