"""Tests of the status output, built from a deployment's state, a cluster view and members' reports."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.commands.networks.endpoints_json import endpoint_rows
from gary.core.commands.replies import status_json
from gary.core.commands.replies.convergence import is_converged
from gary.core.commands.status import promises_json, report_json, summary_json
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.members import DocumentMember, MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.status.problems import problems
from gary.core.deployments.volumes.claims import HomeRecord
from gary.model.identity import NodeId
from gary.model.reasons import exited
from gary.protocol.reading import read_or_none
from gary.protocol.replies.reports import ReportReply
from gary.runtime.base import Container, ContainerState, Labels, PublishedPort
from gary.spec import Mount, MountType, Partition, RuntimeName
from tests.gary.facts import G1, G2, NODES, A, B, C, D, E, members, promise, service, spec, state, view

STARTING, FAILING, WITHDRAWN = PromiseState.STARTING, PromiseState.FAILING, PromiseState.WITHDRAWN
TWO = {G1: spec(service(replicas=2))}


def names(node: NodeId) -> str:
    return f"host-{int(node, 16)}"


def report(node: NodeId, *slots: str, **more: Any) -> ReportReply:
    ports = (PublishedPort(80, "tcp", "0.0.0.0", 32768),)
    containers = [
        Container(f"c-{slot}", slot, Labels("d", slot, str(G1), "f", node), ContainerState.RUNNING, ports=ports)
        for slot in slots
    ]
    built = report_json.report(state(), view(node), containers, {}, {}, f"10.0.0.{int(node, 16)}", "")
    return {**built, **more}


@pytest.mark.parametrize(
    ("promised", "expected"),
    [
        (promise(B), "kept"),
        (promise(B, boot_epoch=9), "unknown"),
        (promise(B, state=STARTING), "unknown"),
        (promise(B, state=FAILING), "not kept"),
        (promise(D), "not kept"),
    ],
    ids=["healthy", "other boot epoch", "starting", "failing", "down"],
)
def test_an_assessment_depends_on_the_state_and_liveness_of_the_promise(promised: Any, expected: str) -> None:
    assert report_json.assessment(promised, view(A)) == expected


def test_a_deployment_is_converged_with_one_healthy_current_replica_per_slot_and_enough_members() -> None:
    doc_state = state(promise(A), promise(B, "web/2"), specs=TWO)
    assert is_converged(doc_state, view())
    for other in (
        state(promise(A), promise(B, "web/2", state=STARTING), specs=TWO),
        state(promise(A), promise(B, "web/2"), promise(C, "web/2", lamport=2), specs=TWO),
        state(promise(A), promise(B, "web/2"), promise(C, "web/3"), specs=TWO),
        state(promise(A), promise(B, "web/2", yielding=True), specs=TWO),
        state(promise(A), promise(B, "web/2", boot_epoch=3), specs=TWO),
        state(promise(A), promise(B, "web/2"), specs=TWO, members=members(A, B)),
        state(promise(A), promise(B, "web/2"), specs={**TWO, G2: spec(service(image="other:1", replicas=2))}),
    ):
        assert (is_converged(other, view()), problems(other, view(), {}, str, 0.0)) == (False, [])
    for broken in (
        state(promise(A), specs=TWO),
        state(promise(A), promise(D, "web/2"), specs=TWO),
        state(promise(A), promise(B, "web/2", state=FAILING), specs=TWO),
    ):
        assert [each.degrades for each in problems(broken, view(), {}, str, 0.0)] == [True]


def test_a_summary_is_one_line() -> None:
    doc_state = state(promise(A), promise(B, "web/2", state=STARTING), specs=TWO)
    assert summary_json.summary(doc_state, view(), "id1", names) == {
        "name": "shop",
        "id": "id1",
        "generation": 1,
        "services": 1,
        "stopped": 0,
        "wanted": 2,
        "healthy": 1,
        "exited": 0,
        "members": ["host-1", "host-2", "host-3"],
        "nodes": ["host-1", "host-2"],
        "domains": [],
        "floating_addresses": [],
        "ports": [],
    }


def test_a_status_shows_each_slot_with_its_container_if_that_was_reported() -> None:
    holders = {**members(A, B, D), C: DocumentMember(MemberRole.INVITED, A)}
    doc_state = state(promise(A), promise(B, "web/2"), specs=TWO, members=holders)
    shown = status_json.status(doc_state, view(left=frozenset()), "id1", names, {A: report(A, "web/1")})
    first, second = shown["slots"]
    assert (first["slot"], first["state"], first["node_name"], first["container"]) == (
        "web/1",
        "healthy",
        "host-1",
        "c-web/1",
    )
    assert first["ports"][0]["host_port"] == 32768
    assert (second["slot"], second["container"], second["ports"]) == ("web/2", None, [])
    assert [(member["name"], member["role"], member["status"]) for member in shown["members"]] == [
        ("host-1", "runner", "alive"),
        ("host-2", "runner", "alive"),
        ("host-3", "invited", "alive"),
        ("host-4", "witness", "down"),
    ]
    assert shown["services"][0]["healthy"] == shown["services"][0]["updated"] == 2
    assert shown["missing"] == []
    assert shown["resilience"] == {"wanted": 3, "have": 2}


def test_a_status_shows_surplus_promises_and_unassigned_slots() -> None:
    doc_state = state(promise(A), promise(B, lamport=2), promise(C, "db/1"), promise(D, "web/2"), specs=TWO)
    shown = [
        (s["slot"], s["state"], s["node"]) for s in status_json.status(doc_state, view(), "id1", names, {})["slots"]
    ]
    assert shown == [
        ("web/1", "healthy", A),
        ("web/2", "unkept", None),
        ("web/1", "healthy", B),
        ("db/1", "healthy", C),
    ]


def test_a_missing_slot_shows_why_nodes_declined_and_counts_each_node_once() -> None:
    reports = {
        A: report(A, declined={"web/1": {"not enough memory": 3}}),
        B: report(B, declined={"web/1": {"not enough memory": 2, "no docker runtime": 2}}),
    }
    (slot,) = status_json.status(state(), view(A, NODES[:4]), "id1", names, reports)["missing"]
    assert slot == {
        "slot": "web/1",
        "asked": 4,
        "declined": {"not enough memory": 2, "no docker runtime": 2},
        "detail": "no node can run the replica",
    }


def test_a_missing_slot_shows_what_it_waits_for() -> None:
    def detail(doc_state: Any) -> str:
        return str(status_json.status(doc_state, view(), "id1", names, {})["missing"][0]["detail"])

    assert detail(state(promise(A, state=FAILING, reason=exited(1)))) == ("the container exited with code 1")
    assert detail(state()) == "looking for a node to run the replica"
    hold = {G1: spec(service(partition=Partition.HOLD))}
    reserved = state(promise(D), specs=hold, members=members(A, D))
    assert "permanently lost: 'gary release shop/web/1' starts web/1 EMPTY" in detail(reserved)
    assert status_json.status(reserved, view(), "id1", names, {})["slots"][0]["state"] == "held"


def test_promises_show_each_members_assessment_and_unknown_for_members_without_a_report() -> None:
    doc_state = state(promise(B), promise(C, state=WITHDRAWN))
    reports = {A: report(A, assessments={f"{B}/web/1": "kept"})}
    (shown,) = promises_json.promises(doc_state, names, reports, [A, B])["promises"]
    assert (shown["node_name"], shown["state"], shown["claim"]) == ("host-2", "healthy", "1")
    assert shown["assessments"] == {"host-1": "kept", "host-2": "unknown"}


def test_endpoints_list_only_healthy_slots_on_live_nodes() -> None:
    doc_state = state(promise(A), promise(B, "web/2"), specs=TWO)
    reports = {A: report(A, "web/1"), B: report(B, "web/2")}
    shown = endpoint_rows(doc_state, view(), names, reports)
    assert [(e["slot"], e["address"], e["port"]) for e in shown] == [
        ("web/1", "10.0.0.1", 32768),
        ("web/2", "10.0.0.2", 32768),
    ]
    dead = endpoint_rows(doc_state, view(A, alive=[A]), names, reports)
    assert [e["slot"] for e in dead] == ["web/1"]
    failing = replace(doc_state, promises=(promise(A, state=FAILING), promise(B, "web/2")))
    assert [e["slot"] for e in endpoint_rows(failing, view(), names, reports)] == ["web/2"]


def test_a_status_shows_the_location_and_size_of_data() -> None:
    db = service("db", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
    doc_state = state(specs={G1: spec(db)}, homes=(HomeRecord(E, "db/1", 0, 1, ("data",), "host-5"),), format=2)
    rows = status_json.data(doc_state, names, {E: report(E, sizes={"data": 7})})
    assert rows == [{"slot": "db/1", "source": "data", "node": E, "node_name": "host-5", "size_bytes": 7}]
    assert status_json.data(doc_state, names, {})[0]["size_bytes"] is None


def test_an_endpoint_bound_to_one_host_address_shows_that_address() -> None:
    own = report(A, "web/1")
    own["containers"][0]["ports"][0]["host_ip"] = "127.0.0.1"
    (shown,) = endpoint_rows(state(promise(A)), view(), names, {A: own})
    assert shown["address"] == "127.0.0.1"


def test_a_report_contains_the_local_state_of_its_node() -> None:
    restart_states = {
        "web/1": RestartState(restarts=3, reason=exited(1)),
        "web/2": RestartState(),
    }
    built = report_json.report(
        state(promise(B)),
        view(A),
        [],
        restart_states,
        {"web/3": {"not enough CPU": 1}},
        "10.0.0.1",
        "disk full",
        sizes={"data": 7},
    )
    assert built == {
        "containers": [],
        "restarts": {"web/1": 3},
        "reasons": {"web/1": {"text": "the container exited with code 1", "code": "exited", "exit_code": 1}},
        "assessments": {f"{B}/web/1": "kept"},
        "declined": {"web/3": {"not enough CPU": 1}},
        "address": "10.0.0.1",
        "trouble": "disk full",
        "sizes": {"data": 7},
    }


def test_report_validation_ignores_unknown_keys_and_discards_invalid_reports() -> None:
    sent = report(B, "web/1", restarts={"web/1": 2}, declined={"web/2": {"not enough CPU": 3}})
    read = read_or_none(ReportReply, {**sent, "of a later version": 1})
    assert {key: read[key] for key in ("restarts", "declined", "address")} == {
        key: sent[key] for key in ("restarts", "declined", "address")
    }
    shown = [status_json.status(state(promise(B)), view(), "id1", names, {B: one})["slots"] for one in (sent, read)]
    assert shown[0] == shown[1]
    assert read_or_none(ReportReply, {**sent, "reasons": {"web/1": 5}}) is None
    assert read_or_none(ReportReply, {**sent, "containers": [{"slot": "web/1"}]}) is None


def test_empty_reports_are_tolerated() -> None:
    doc_state = state(promise(A), promise(B, "web/2"), specs=TWO)
    nothing: dict[NodeId, ReportReply] = {A: {}, B: {}}
    assert endpoint_rows(doc_state, view(), names, nothing) == []
    assert len(status_json.status(doc_state, view(), "id1", names, nothing)["slots"]) == 2


def test_a_process_replica_does_not_show_a_docker_outage_as_its_reason() -> None:
    services = spec(service("web"), service("worker", runtime=RuntimeName.PROCESS))
    both = state(promise(A, "web/1"), promise(A, "worker/1"), specs={G1: services})
    status = status_json.status(both, view(), "id", str, {A: {"engines_down": ["docker"]}})
    assert [slot["reason"] for slot in status["slots"]] == ["the docker engine is not responding", ""]
