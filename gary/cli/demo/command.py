"""The stages of ``gary demo``: start agents, form a cluster, deploy, kill a node, and remove everything."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.resources import as_file, files
from typing import TYPE_CHECKING, Annotated, Any

import typer

from gary.cli.exit_codes import TRANSIENT_ERRORS, AgentUnreachable, BadInput
from gary.cli.options import AsJson
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout
from gary.model.errors import CommandError
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.cli.demo.cluster import DemoAgent, DemoCluster
    from gary.cli.demo.engines import Engine
    from gary.cli.demo.view import DemoView
    from gary.protocol.replies.status import StatusReply

NODES = 5
STAGE_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.1


@subcommand("gary demo", "gary demo --runtime process", "gary demo --dashboard")
def demo(
    runtime: Annotated[
        str | None,
        typer.Option(
            metavar="docker|process",
            help="Runtime for the demo's containers. Default: docker if available, otherwise process.",
        ),
    ] = None,
    dashboard: Annotated[
        bool, typer.Option("--dashboard", help="Also serve the dashboard, and wait for Enter before each further step.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Run a five-node cluster on this machine and show a failover."""
    from gary.cli.demo.engines import Unusable, choose

    if runtime not in (None, "docker", "process"):
        raise BadInput(f"invalid runtime {runtime!r}: expected docker or process")
    docker_host = os.environ.get("GARY_DOCKER_HOST") or os.environ.get("DOCKER_HOST") or "unix:///var/run/docker.sock"
    try:
        engine, why = choose(runtime, docker_host)
    except Unusable as error:
        raise BadInput(str(error), hint="to run the demo without Docker, use: gary demo --runtime process") from error
    print_stderr(f"Runtime: {engine.runtime} ({why}).")
    # These signals raise KeyboardInterrupt too, so that the demo cleans up as it does after Ctrl-C.
    with _handling((signal.SIGTERM, signal.SIGHUP), signal.default_int_handler):
        times = _run(engine, has_dashboard=dashboard)
    if as_json:
        print_json({"runtime": engine.runtime, "times_s": {name: round(value, 3) for name, value in times.items()}})
        return
    print_stdout(f"{'':<44}seconds")
    for name, value in times.items():
        print_stdout(f"{name:<44}{value:7.2f}")


def _run(engine: Engine, *, has_dashboard: bool) -> dict[str, float]:
    """Run all stages of the demo, and return each stage's duration in seconds. Always cleans up."""
    from gary.cli.demo.cluster import DemoCluster
    from gary.cli.demo.view import DemoLines, view_for

    started = time.monotonic()
    print_stderr(f"Starting {NODES} agents …")
    cluster: DemoCluster | None = None
    view: DemoView | None = None
    left_over = 0
    try:
        with _defer_interrupts():  # Every started agent must be recorded, so that it can be stopped.
            cluster = DemoCluster(engine, NODES)
        cluster.wait_until_up()
        times = {f"{NODES} agents started": time.monotonic() - started}
        view = DemoLines() if has_dashboard else view_for([agent.name for agent in cluster.agents])
        times |= _form(cluster, view)
        times |= _deploy(cluster, engine, view)
        times |= (_lose_a_node_on_request if has_dashboard else _lose_a_node)(cluster, view)
        times |= _remove(cluster, view)
    except KeyboardInterrupt:
        print_stderr("Interrupted; cleaning up …")
        raise
    finally:
        if view is not None:
            view.close()
        if cluster is not None:
            with _defer_interrupts():
                left_over = cluster.close()
    if left_over:
        from gary.cli.demo.cluster import DemoFailed

        raise DemoFailed(
            f"{left_over} containers still existed after the deployment was removed; the demo has deleted them"
        )
    print_stderr("Cleaned up all agents, containers and files.")
    return times


def _form(cluster: DemoCluster, view: DemoView) -> Mapping[str, float]:
    first, *others = cluster.agents
    started = time.monotonic()
    view.tell(f"Joining {len(others)} nodes to {first.name} …")
    invitation = first.client.call(ops.INVITE, uses=len(others))
    for agent in others:
        agent.client.call(ops.JOIN, token=invitation["token"])
    for agent in cluster.agents:
        failure = f"{agent.name} did not discover all other nodes"
        _wait_until(lambda agent=agent: _alive(agent) == len(cluster.agents), failure)  # type: ignore[misc]
    return {f"{len(cluster.agents)} nodes know each other": time.monotonic() - started}


def _deploy(cluster: DemoCluster, engine: Engine, view: DemoView) -> Mapping[str, float]:
    from gary.compose import load
    from gary.spec import to_json

    with as_file(files(__package__) / "samples" / engine.sample) as sample:
        spec = load(sample, {})
    wanted = sum(service.replicas for service in spec.services)
    deploy_node = cluster.agents[0]
    view.tell(f"Deploying {wanted} replicas through {deploy_node.name} …")
    started = time.monotonic()
    deploy_node.client.call(ops.DEPLOY, spec=to_json(spec))
    status = _watch(deploy_node, spec.name, view, started, lambda status: _is_settled(status, wanted))
    elapsed_s = time.monotonic() - started
    view.tell(f"  {wanted} replicas are healthy after {elapsed_s:.1f} s: {_holders(status)}.")
    return {f"{wanted} replicas healthy": elapsed_s}


def _lose_a_node(cluster: DemoCluster, view: DemoView) -> Mapping[str, float]:
    """Kill the node that received the deploy, to show that no node is special, and wait for the failover."""
    victim, witness = cluster.agents[0], cluster.agents[1]
    before = _status(witness, "demo") or _status(victim, "demo")
    lost = [slot["slot"] for slot in before["slots"] if slot["node"] == victim.node] if before else []
    wanted = sum(service["wanted"] for service in before["services"]) if before else 0
    view.tell(f"Killing {victim.name} with its {len(lost)} containers …")
    started = time.monotonic()
    cluster.kill(victim)
    noticed: list[float] = []

    def has_recovered(status: StatusReply) -> bool:
        if not noticed and _is_reported_dead(status, victim):
            noticed.append(time.monotonic() - started)
        elsewhere = all(slot["node"] != victim.node for slot in status["slots"])
        return bool(noticed) and elsewhere and _is_settled(status, wanted)

    status = _watch(witness, "demo", view, started, has_recovered)
    elapsed_s = time.monotonic() - started
    view.tell(f"  {wanted} replicas are healthy again after {elapsed_s:.1f} s: {_holders(status, lost)} took over.")
    return {f"{victim.name} known to be dead": noticed[0], "whole again without it": elapsed_s}


def _lose_a_node_on_request(cluster: DemoCluster, view: DemoView) -> Mapping[str, float]:
    """Serve the dashboard through the node that is about to die, so that it has to switch to the next one."""
    from gary.cli.connection.client import Client
    from gary.cli.dashboard.feeds import RESPONSE_TIMEOUT_S, Agents
    from gary.cli.dashboard.server import serving
    from gary.text.shell_commands import shell_command, with_invocation

    clients = [Client(agent.client.socket_path, agent.key_file, RESPONSE_TIMEOUT_S) for agent in cluster.agents]
    agents, key_file = Agents(clients), cluster.agents[0].key_file

    def in_demo(text: str) -> str:
        socket = agents.current.socket_path
        return with_invocation(text, shell_command("env GARY_OPERATOR_KEY={} gary --socket {}", key_file, socket))

    with serving(agents, with_options=in_demo) as url:
        view.tell(f"The dashboard is at {url}")
        view.tell(f"Press Enter to kill {cluster.agents[0].name}.")
        sys.stdin.readline()
        times = _lose_a_node(cluster, view)
        view.tell("Press Enter to end the demo.")
        sys.stdin.readline()
    return times


def _remove(cluster: DemoCluster, view: DemoView) -> Mapping[str, float]:
    view.tell("Removing the deployment …")
    started = time.monotonic()
    cluster.agents[1].client.call(ops.REMOVE, app="demo")
    _wait_until(lambda: cluster.containers_count() == 0, "the containers were not removed")
    return {"removed everywhere": time.monotonic() - started}


def _holders(status: StatusReply, slots: Container[str] | None = None) -> str:
    """Format how many replicas each node runs, such as ``node-1 (2)``. If ``slots`` is given, count only those."""
    counted = [slot for slot in status["slots"] if slots is None or slot["slot"] in slots]
    counts = Counter(str(slot["node_name"]) for slot in counted)
    return ", ".join(f"{name} ({count})" for name, count in sorted(counts.items()))


def _watch(
    agent: DemoAgent, app: str, view: DemoView, started: float, done: Callable[[StatusReply], bool]
) -> StatusReply:
    """Poll and display the deployment's status until ``done`` returns true, and return that status.

    Raises ``DemoFailed`` with the unhealthy replicas after a timeout.
    """
    from gary.cli.demo.cluster import DemoFailed
    from gary.cli.status.replica_table import problem_lines

    status: StatusReply | None = None
    while time.monotonic() - started < STAGE_TIMEOUT_S:
        status = _status(agent, app) or status
        if status is not None:
            view.update(status, time.monotonic() - started)
            if done(status):
                return status
        time.sleep(POLL_INTERVAL_S)
    missing = [f"  {line}" for line in problem_lines(status)] if status else []
    raise DemoFailed(f"{app} did not converge within {STAGE_TIMEOUT_S:.0f} s:", *missing)


def _status(agent: DemoAgent, app: str) -> StatusReply | None:
    try:
        return agent.client.call(ops.STATUS, app=app)
    except CommandError as error:
        if error.code in TRANSIENT_ERRORS:
            return None
        raise


def _wait_until(condition: Callable[[], bool], otherwise: str) -> None:
    from gary.cli.demo.cluster import DemoFailed

    deadline = time.monotonic() + STAGE_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise DemoFailed(f"{otherwise} within {STAGE_TIMEOUT_S:.0f} s")
        time.sleep(POLL_INTERVAL_S)


def _alive(agent: DemoAgent) -> int:
    try:
        return sum(node["status"] == "alive" for node in agent.client.call(ops.NODES)["nodes"])
    except AgentUnreachable:
        return 0


def _is_settled(status: StatusReply, wanted: int) -> bool:
    """Whether each replica is healthy and runs once. On a slow machine, a false alarm can start one twice."""
    slots = status["slots"]
    healthy = {slot["slot"] for slot in slots if slot["state"] == "healthy"}
    return len(slots) == len(healthy) == wanted


def _is_reported_dead(status: StatusReply, victim: DemoAgent) -> bool:
    seen = [member["status"] for member in status["members"] if member["node"] == victim.node]
    return not seen or seen[0] not in ("alive", "suspect")


@contextmanager
def _defer_interrupts() -> Iterator[None]:
    """Delay SIGINT, SIGTERM and SIGHUP until the ``with`` block ends, then raise them as ``KeyboardInterrupt``."""
    received: list[int] = []
    numbers = [n for n in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if signal.getsignal(n) != signal.SIG_IGN]
    with _handling(numbers, lambda number, _frame: received.append(number)):
        yield
    if received:
        raise KeyboardInterrupt


@contextmanager
def _handling(numbers: Iterable[int], handler: Callable[[int, Any], object]) -> Iterator[None]:
    with ExitStack() as restore:
        for number in numbers:
            restore.callback(signal.signal, number, signal.signal(number, handler))
        yield
