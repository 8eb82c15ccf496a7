"""Tests of joining, expelling and CA rotation, with real agent processes, certificates and sockets."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gary.cli.connection.client import UnixConnection
from gary.core.access.trust.tokens import read
from gary.core.storage.stored_records import put_peer, put_present_at
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.storage.sqlite import SqliteStorage
from tests.gary.real_agents import WAIT_S, RealAgent

pytestmark = pytest.mark.long


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[list[RealAgent]]:
    with ExitStack() as running:
        yield [running.enter_context(RealAgent(tmp_path / f"node-{number}")) for number in range(1, 5)]


def invite(agent: RealAgent, *flags: str) -> str:
    done = agent.gary("invite", *flags)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def name(agent: RealAgent) -> str:
    return agent.directory.name


def alive(agent: RealAgent) -> set[str]:
    return {str(node["name"]) for node in agent.client.call(ops.NODES)["nodes"] if node["status"] == "alive"}


def is_notified(expelled: RealAgent) -> bool:
    try:
        return any("expelled this node" in message for message in events(expelled, "expelled"))
    except CommandError as error:
        if "was expelled" not in error.message:
            raise
        return False  # The notification ends the requests that are in progress.


def events(agent: RealAgent, kind: str) -> list[str]:
    return [str(event["message"]) for event in agent.client.stream(ops.EVENTS) if event["kind"] == kind]


def metrics(agent: RealAgent) -> dict[str, float]:
    connection = UnixConnection(agent.client.socket_path, WAIT_S)
    try:
        connection.request("GET", "/metrics", headers={"Host": "gary"})
        lines = connection.getresponse().read().decode().splitlines()
    finally:
        connection.close()
    return {key: float(value) for key, _, value in (line.partition(" ") for line in lines) if key[0] != "#"}


def form_cluster(agents: list[RealAgent]) -> None:
    token = invite(agents[0], "--uses", str(len(agents) - 1))
    for agent in agents[1:]:
        done = agent.gary("join", "--token-file", "-", given=token)
        assert done.returncode == 0, done.stderr
    names = {name(agent) for agent in agents}
    agents[0].until(lambda: all(alive(agent) == names for agent in agents), "the nodes do not all see each other")


def test_only_invited_nodes_can_join(agents: list[RealAgent]) -> None:
    one, other, outsider, third = agents
    token = invite(one)
    done = other.gary("join", "--token-file", "-", "--json", given=token)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"joined": True, "nodes": 2}
    agents[0].until(lambda: alive(other) == {name(one), name(other)}, "the new node does not see its peer")

    uninvited = outsider.gary("join", one.address)
    assert uninvited.returncode != 0
    assert "use an invitation: run 'gary invite'" in uninvited.stderr
    used_up = outsider.gary("join", "--token", token)
    assert used_up.returncode == 5
    reason = "the invitation has reached its maximum number of uses"
    assert reason in used_up.stderr
    assert f"refused the join request of {name(outsider)}: {reason}" in events(one, "invitation")

    foreign = outsider.gary("join", third.address, "--token", invite(one))
    assert foreign.returncode == 5
    assert "not trusted" in foreign.stderr
    elsewhere = outsider.gary("join", other.address, "--token", invite(one))
    assert elsewhere.returncode == 5
    assert "only the node that created it can accept it" in elsewhere.stderr
    assert alive(outsider) == {name(outsider)}
    assert metrics(third)["gary_transport_handshakes_refused_total"] >= 1


def test_many_join_at_once_with_one_token(agents: list[RealAgent]) -> None:
    token = invite(agents[0], "--uses", "3")
    waiting = [
        subprocess.Popen(
            [sys.executable, "-m", "gary", "--socket", str(agent.client.socket_path), "join", "--token", token],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        for agent in agents[1:]
    ]
    for process in waiting:
        output, _ = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0, output
    names = {name(agent) for agent in agents}
    agents[0].until(lambda: all(alive(agent) == names for agent in agents), "the nodes do not all see each other")


def test_an_expelled_node_is_disconnected_quickly_and_notified(agents: list[RealAgent]) -> None:
    form_cluster(agents)
    expelled = agents[3]
    done = agents[1].gary("expel", name(expelled))
    assert done.returncode == 0, done.stderr
    remaining = {name(agent) for agent in agents[:3]}
    agents[0].until(
        lambda: all(alive(agent) == remaining for agent in agents[:3]), "a node still sees the expelled node"
    )
    agents[0].until(
        lambda: is_notified(expelled),
        "the node was not notified",
    )
    agents[0].until(lambda: alive(expelled) == {name(expelled)}, "the expelled node still sees the others")
    again = expelled.gary("join", "--token", invite(agents[0]))
    assert again.returncode == 5
    shown = {node["name"]: node["status"] for node in agents[2].client.call(ops.NODES)["nodes"]}
    assert shown[name(expelled)] == "expelled"

    left = expelled.gary("leave")
    assert left.returncode == 0, left.stderr


def test_a_node_expelled_while_down_is_notified_when_it_returns(agents: list[RealAgent]) -> None:
    form_cluster(agents)
    one, expelled = agents[0], agents[3]
    expelled.stop()
    done = one.gary("expel", name(expelled))
    assert done.returncode == 0, done.stderr
    one.until(
        lambda: all(name(expelled) not in alive(agent) for agent in agents[:3]), "a node still sees the expelled node"
    )
    expelled.start()
    one.until(
        lambda: is_notified(expelled),
        "the node was not notified",
    )
    assert sum(metrics(agent)["gary_transport_farewells_total"] for agent in agents[:3]) >= 1
    doctor = expelled.gary("doctor")
    assert "this node was expelled" in doctor.stdout
    assert "'gary leave'" in doctor.stdout


def test_a_new_root_ca_reaches_every_node_and_no_node_is_declared_dead(agents: list[RealAgent]) -> None:
    form_cluster(agents)
    before = [metrics(agent) for agent in agents]
    done = agents[2].gary("rotate", "--overlap", "1h", "--json")
    assert done.returncode == 0, done.stderr
    root = json.loads(done.stdout)["root"]

    def is_done() -> bool:
        return all(agent.client.call(ops.TRUST)["certificate"]["root"] == root for agent in agents)

    agents[0].until(is_done, "a node has no certificate from the new root CA")
    names = {name(agent) for agent in agents}
    # If the machine stalls briefly, the agents suspect each other and then recover. A test in virtual time
    # (tests/simulations/access/test_trust.py) checks that a CA rotation itself causes no suspicion.
    agents[0].until(lambda: all(alive(agent) == names for agent in agents), "the nodes do not all see each other")
    for earlier, agent in zip(before, agents, strict=True):
        deaths = "gary_gossip_deaths_declared_total"
        assert metrics(agent).get(deaths, 0) == earlier.get(deaths, 0), events(agent, "member")
    newcomer = invite(agents[3])
    assert read(newcomer).issuer == agents[3].client.call(ops.VERSION)["node"]


def test_an_absent_host_is_missed_and_goes_on_hold_when_it_is_rejected(tmp_path: Path) -> None:
    compose = "{name: shop, x-gary: {resilience: 1}, services: {web: {x-gary: {runtime: process}, command: sleep 600}}}"
    with RealAgent(tmp_path / "node-1") as absent, RealAgent(tmp_path / "node-2") as other:
        done = absent.gary("deploy", "-", given=compose)
        assert done.returncode == 0, done.stderr
        form_cluster([absent, other])
        other.until(
            lambda: all(row["deployments"] or row["self"] for row in other.client.call(ops.NODES)["nodes"]),
            "no advertisement",
        )
        peer = put_peer(other.client.call(ops.VERSION)["node"], other.address)  # It is saved only after a second.
        absent.lose_host()
        other.stop()
        other.start()
        assert "is stored only on hosts that are down: node-1" in other.gary("ps").stdout

        other.stop()
        shutil.rmtree(other.state_dir)  # A new CA rejects at once, and a rotated one only after its overlap.
        other.start()
        with closing(SqliteStorage(absent.state_dir)) as storage:
            storage.load()
            storage.write([put_present_at(1), peer])
        absent.start()
        absent.until(lambda: any("is on hold" in each for each in events(absent, "trust")), "the node is not on hold")
        assert "no longer on hold" in absent.gary("join", "--work-alone").stdout
