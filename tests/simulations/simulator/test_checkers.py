"""Prove that the simulator's checkers can fail, by giving each one a violation that it must detect."""

from dataclasses import replace
from typing import Any

import pytest

from crdt import Replica
from gary.core.access.trust.state import TrustState
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling import assignment
from gary.core.deployments.volumes.claims import order
from gary.core.io.effects import Effect, Event, Notify, Persist, Reply, StartContainer, StopContainer
from gary.core.messaging.messages import Snapshot, encode
from gary.core.storage.stored_records import put_homes
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot
from gary.runtime.base import Health, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Mount, MountType, Partition, Service, Spec, Update, to_json
from gary.storage.base import AppendChanges, DeleteRecord, DropDocument, PutRecord, PutSnapshot, Table
from gossip import Advertisement, Claim, Incarnation, Lane, Member, Peer, Send, Status, Swim
from gossip.membership import messages
from gossip.membership.messages import Payload
from gossip.transport import GUEST
from simulations.checkers import liveness
from simulations.checkers.acknowledged import Acknowledged
from simulations.checkers.bounds import Bounds
from simulations.checkers.convergence import RunningSlots
from simulations.checkers.crashes import Crashes
from simulations.checkers.decisions import Decisions
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.draining import DrainedNodes
from simulations.checkers.durable_copies import DurableCopies
from simulations.checkers.frames import FRAME_SIZE_BYTES_MAX
from simulations.checkers.frames import messages as messages_in
from simulations.checkers.idle import GossipSettled
from simulations.checkers.membership import expelled
from simulations.checkers.rollout import Rollout
from simulations.checkers.writers import Writers
from simulations.clock import Clock
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand
from simulations.run import Run
from simulations.scenarios.model import Hosts, Scenario
from tests.simulations.support import Safely, app, cluster_of, growth, settled

pytestmark = pytest.mark.long

CANARY = "canary-d4b2f7"


def tracked_cluster() -> tuple[Cluster, CommandLog, DurableCopies]:
    """Return a cluster of four hosts, its command log, and a tracker of the disks that store each command's change."""
    cluster = cluster_of(4, 1)
    disk_log = DiskRecords()
    copy_tracker = DurableCopies(disk_log)
    cluster.watch(disk_log)
    return cluster, CommandLog(cluster, copy_tracker), copy_tracker


def test_liveness_detects_a_missing_container() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    assert liveness(cluster) == []
    host = cluster.hosts[1]
    (container,) = host.engine.present(cluster.clock.now)
    host.engine.stop(container.id, 0.0, cluster.clock.now)
    assert any("web/" in problem for problem in liveness(cluster))


def test_liveness_detects_an_unwanted_container_and_a_removed_deployment_that_is_still_stored() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    host = cluster.hosts[1]
    (container,) = host.engine.present(cluster.clock.now)
    labels = replace(container.labels, slot=Slot("web/9"))
    host.engine.start(StartRequest("more", "shop", labels, Service("web"), "1"), cluster.clock.now)
    assert cluster.run_until(lambda: "web/9 runs on n1 but is not wanted" in liveness(cluster), 2.0, 0.05)
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    assert any("the removed deployment" in problem for problem in liveness(cluster))


def test_liveness_detects_disconnected_nodes_and_differing_documents() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    cluster.cut(cluster.hosts[2])
    cluster.run(8.0)
    problems = liveness(cluster)
    assert any("does not see" in problem for problem in problems)
    assert any("different versions of its document" in problem for problem in problems)


def test_liveness_excludes_expelled_nodes_and_expects_all_others_to_use_the_current_ca() -> None:
    cluster = settled(cluster_of(5, 1), app(5))
    cluster.answer(cluster.hosts[0], "expel", {"node": "n2"})
    cluster.hosts[3].timing.write_s = (2.0, 2.0)
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600.0})
    assert any("different versions of the trust ledger" in problem for problem in liveness(cluster))
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 1.0)
    assert any(container.labels.slot for container in cluster.hosts[2].engine.present(cluster.clock.now))
    lagging = cluster.hosts[3]
    assert lagging.agent is not None
    credentials = lagging.credentials
    lagging.credentials = replace(credentials, certificate="<n3 by <another root>>")
    assert liveness(cluster) == ["n3 presents a certificate that the current CA did not sign"]
    lagging.credentials = credentials
    assert liveness(cluster) == []
    here, records = lagging.agent.here, lagging.storage.load().records[Table.TRUST]
    without_secrets = {name: raw for name, raw in records.items() if not name.startswith("secret/")}
    here.standing = TrustState(here.key, here.swim.cluster, without_secrets)
    assert liveness(cluster) == ["n3 should hold the current CA key but does not"]


def test_liveness_waits_for_a_delayed_promise_update() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    host = cluster.hosts[1]
    (container,) = host.engine.present(cluster.clock.now)
    for _ in range(2):
        host.engine.crash(container.id, cluster.clock.now)
        cluster.run_until(lambda: len(cluster.running()) == 4, 20.0)
    cluster.run(0.5)
    problems = liveness(cluster)
    assert [problem for problem in problems if "expected one healthy promise" not in problem] == []
    assert problems
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 1.0)


def test_liveness_waits_for_an_update_to_finish() -> None:
    """While a host pulls the new image, all slots are healthy, but some still run the old version."""
    cluster = settled(cluster_of(4, 1), app(4))
    for host in cluster.hosts:
        host.timing.pull_s = (3.0, 3.0)
    cluster.deploy(cluster.hosts[0], app(4, image="img:2"))
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 0.01)
    assert growth(cluster, 20.0) == []


def test_growth_detects_a_growing_document() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    assert growth(cluster, 60.0) == []
    cluster.post(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 5}})
    assert growth(cluster, 10.0) != []


def test_growth_detects_an_agent_that_repeats_the_same_write() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    assert growth(cluster, 20.0) == []
    host = cluster.hosts[2]
    for number in range(1, 5):
        cluster.clock.after(4.0 * number, lambda: host.storage.write([PutRecord(Table.NODE, "same", b"again")]))
    assert growth(cluster, 20.0) == ["n2 wrote to disk 4 times while the cluster was idle"]


def test_growth_detects_an_agent_that_keeps_publishing_new_data() -> None:
    cluster = settled(cluster_of(4, 1), app(4))

    def publish(number: int) -> None:
        agent = cluster.hosts[2].agent
        assert agent is not None
        agent.swim.advertise(Advertisement((), bytes([number]) * 2_000), cluster.clock.now)

    for number in range(40):
        cluster.clock.after(0.5 * number, publish, number)
    assert ["bytes per second each" in message for message in growth(cluster, 20.0)] == [True]


def test_safety_detects_document_data_stored_outside_a_document() -> None:
    cluster = cluster_of(4, 1)
    safety = Safely(CANARY.encode())
    cluster.watch(safety)
    safety.wrote(cluster, cluster.hosts[3], [PutRecord(Table.DEPLOYMENT, "x", CANARY.encode())])
    assert "outside a deployment's document" in safety.pop()
    settled(cluster, app(1, name=f"{CANARY}-app"))
    assert safety.violations == []


def test_only_a_former_member_may_remember_a_path_that_contains_the_name_of_the_application() -> None:
    """A fault of the checker: it reported the record of where a removed application has left its data."""
    cluster, safety, path = cluster_of(4, 1), Safely(CANARY.encode()), f"/srv/{CANARY}/uploads"
    cluster.watch(safety)
    uploads = Mount(MountType.BIND, path, "/data", beside="uploads")
    settled(cluster, app(1, name=CANARY, resilience=2, mounts=(uploads,), partition=Partition.HOLD))
    member = next(host for host in cluster.hosts if host.agent and host.agent.deployments)
    outsider = next(host for host in cluster.hosts if host.agent and not host.agent.deployments)
    (id,) = member.agent.deployments
    cluster.answer(member, "remove", {"app": CANARY})
    assert cluster.run_until(lambda: not any(host.agent.deployments for host in cluster.hosts), 30.0)
    cluster.run(1.0)
    assert path.encode() in member.storage.record(Table.DEPLOYMENT, f"homes/{id}")
    assert safety.violations == []

    for host, hostname in ((outsider, ""), (member, f"{CANARY}-web-1")):
        safety.wrote(cluster, host, [put_homes(id, [("", "web/1", 0, 1, (path,), "n0", hostname, False, "", "")])])
        assert safety.pop() == f"{host.name} stored {CANARY.encode()!r} on disk outside a deployment's document"


def test_safety_detects_a_leak_to_a_member_of_another_deployment() -> None:
    cluster = cluster_of(6, 1)
    safety = Safely(CANARY.encode())
    cluster.watch(safety)
    settled(cluster, app(1, name=f"{CANARY}-app"))
    member = next(host for host in cluster.hosts if host.agent and host.agent.deployments)
    other = next(host for host in cluster.hosts if host.agent and not host.agent.deployments)
    cluster.deploy(other, app(1, name="another", resilience=1))
    assert safety.violations == []
    safety.performs(cluster, member, Send(Peer(other.node, other.address), Lane.PROBE, CANARY.encode()))
    assert "which is not a member" in safety.pop()
    safety.performs(cluster, other, Reply(1, {"said": CANARY}))
    assert "the node is not a member" in safety.pop()
    safety.performs(cluster, member, Reply(1, {"said": CANARY}))
    assert safety.violations == []


def test_safety_detects_a_document_that_is_sent_to_or_stored_by_an_unlisted_node() -> None:
    cluster = cluster_of(6, 1)
    safety = Safely(CANARY.encode())
    cluster.watch(safety)
    settled(cluster, app(1, name=f"{CANARY}-app"))
    member = next(host for host in cluster.hosts if host.agent and host.agent.deployments)
    other = next(host for host in cluster.hosts if host.agent and not host.agent.deployments)
    assert member.agent is not None
    assert other.agent is not None
    ((id, deployment),) = member.agent.deployments.items()
    snapshot = Snapshot(id, 1, deployment.document.replica.save())
    frame = messages.frame(messages.frame_head(b"", member.node), [messages.encode(Payload(encode(snapshot)))])
    peer = next(node for node in deployment.state.members if node != member.node)
    safety.performs(cluster, member, Send(Peer(peer, "a"), Lane.BULK, frame))
    assert safety.violations == []
    safety.performs(cluster, member, Send(Peer(other.node, other.address), Lane.BULK, frame))
    assert "which is not listed as a member" in safety.pop()
    safety.performs(cluster, member, Send(Peer(f"{GUEST}{other.node}", ""), Lane.PROBE, CANARY.encode()))
    assert "to a node that has not joined yet" in safety.pop()
    other.agent.here.deployments[id] = deployment
    safety.wrote(cluster, other, [PutSnapshot(id, deployment.document.replica.save())])
    assert "but is not listed as a member" in safety.pop()


def test_safety_detects_changes_sent_before_being_saved() -> None:
    cluster = settled(cluster_of(5, 1), app(1))
    late = Safely()
    cluster.watch(late)  # This checker missed all earlier writes, so it treats them as not on disk.
    cluster.kill(next(host for host in cluster.hosts[1:] if host.storage.load().documents))
    cluster.run(30.0)  # A lost witness is replaced after up to 20 s.
    assert any("before writing them to disk" in violation for violation in late.violations)


def test_safety_detects_ledger_statements_that_are_sent_before_they_are_on_disk() -> None:
    cluster = cluster_of(4, 1)
    safety = Safely()
    cluster.watch(safety)
    settled(cluster, app(1))
    cluster.cut(cluster.hosts[3])
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600.0})
    cluster.run(10.0)
    assert safety.violations == []
    for host in cluster.hosts:
        names = [name for name in host.storage.load().records[Table.TRUST] if name.startswith("statement/")]
        host.storage.write([DeleteRecord(Table.TRUST, name) for name in names])
    cluster.heal()
    cluster.run(20.0)
    assert any("trust ledger entries before writing them" in violation for violation in safety.violations)


def test_safety_detects_a_start_without_a_promise_and_a_stop_without_another_promiser() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    safety = Safely()
    here, there = cluster.hosts[1], cluster.hosts[2]
    (container,) = here.engine.present(cluster.clock.now)
    request = StartRequest("shop", "shop", container.labels, Service("web"), "1")
    safety.performs(cluster, there, StartContainer(1, "docker", request))
    assert "before it saved on disk" in safety.pop()
    safety.performs(cluster, here, StartContainer(1, "docker", request))
    assert safety.violations == []
    safety.performs(cluster, here, StopContainer(1, "docker", container.id, 0.0))
    assert "promises that the slot is healthy there" in safety.pop()
    withdraw(cluster, here, container.labels.slot)
    safety.performs(cluster, here, StopContainer(1, "docker", container.id, 0.0))
    assert "no node has promised to run it" in safety.pop()


def withdraw(cluster: Cluster, host: Host, slot: Slot) -> None:
    """Write to every disk, bypassing the agents, that ``host`` withdrew its promise."""
    rewrite(cluster, host, slot, PromiseState.WITHDRAWN)


def rewrite(cluster: Cluster, host: Host, slot: Slot, state: PromiseState, **fields) -> None:
    """Write to every disk, bypassing the agents, that the promise of ``host`` for ``slot`` has ``state``."""
    ((id, stored),) = host.storage.load().documents.items()
    actor = bytes.fromhex(host.node) + b"\0" * 8
    document = Document(Replica.load(actor, MAPS, stored.snapshot, stored.changes), host.node)
    promise = document.state.promise(host.node, slot) or document.state.promises[0]
    promise = replace(promise, node=host.node, claim=type(promise.claim)(promise.claim.lamport, host.node))
    draft = document.draft()
    draft.promise(replace(promise, slot=slot, state=state, **fields))
    document.commit(draft)
    for other in cluster.hosts:
        other.storage.write([PutSnapshot(id, document.replica.save())])


def test_a_promise_written_by_another_node_is_detected() -> None:
    cluster = cluster_of(3, 1)
    first, second = cluster.hosts[0].node, cluster.hosts[1].node
    checker = Writers()
    for author, promiser, count in ((first, first, 0), (first, second, 1)):
        replica = Replica(bytes.fromhex(author) + bytes(8), MAPS)
        replica.put({("promises", f"{promiser}/web/1"): b"x"})
        checker.wrote(cluster, cluster.hosts[2], [AppendChanges(author + promiser, tuple(replica.changes_since(())))])
        checker.wrote(cluster, cluster.hosts[2], [PutSnapshot(author + promiser, replica.save())])
        assert len(checker.findings) == 2 * count


@pytest.mark.parametrize("is_sequential", [True, False])
def test_a_rollout_that_ignores_its_parallelism_is_detected(
    is_sequential: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_sequential:
        # Count a slot as done as soon as it is updated, even if it is not healthy yet.
        monkeypatch.setattr(
            "gary.core.deployments.updates.replica_order.is_done",
            lambda state, view, slot: any(map(state.versions.is_current, state.by_slot.get(slot, ()))),
        )
    cluster, safety = cluster_of(5, 1), Safely()
    cluster.watch(safety)
    settled(cluster, app(5, update_parallelism=1))
    cluster.deploy(cluster.hosts[0], app(5, image="other", update_parallelism=1))
    cluster.run(30.0)
    assert any("exceeding its parallelism" in message for message in safety.violations) is not is_sequential


@pytest.mark.parametrize("happened", ["restarted", "became unhealthy", "nothing"])
def test_stopping_a_container_that_was_not_healthy_does_not_count_as_update_downtime(
    happened: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class InterferingRollout(Rollout):
        def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
            assert isinstance(effect, StopContainer)
            now = cluster.clock.now
            (container,) = [each for each in host.engine.present(now) if each.id == effect.container_id]
            if happened == "became unhealthy":
                host.engine.set_health(container.id, Health.UNHEALTHY)
            if happened == "restarted":
                host.engine.crash(container.id, now)
                request = StartRequest(container.name, "shop", container.labels, Service("web"), "1")
                assert host.engine.start(request, now).id == container.id
            super().performs(cluster, host, effect)

    monkeypatch.setattr(
        "gary.core.deployments.updates.replica_order.is_done",
        lambda state, view, slot: any(map(state.versions.is_current, state.by_slot.get(slot, ()))),
    )
    cluster, disk_log = cluster_of(5, 1), DiskRecords()
    checker = InterferingRollout(disk_log)
    cluster.watch(disk_log, checker)
    settled(cluster, app(5, update_parallelism=1))
    cluster.deploy(cluster.hosts[0], app(5, image="other", update_parallelism=1))
    cluster.run(30.0)
    assert (checker.findings == []) is (happened != "nothing")


@pytest.mark.parametrize("size", [0, 1, 255, 256, 65_535, 65_536])
def test_agent_messages_are_extracted_from_a_frame_of_any_size(size: int) -> None:
    snapshot = Snapshot("5a" * 16, 1, bytes(size))
    claim = Claim(Member("0b" * 16, "10.0.0.1:7946", Incarnation(1, 0), Status.ALIVE))
    frame = messages.frame(
        messages.frame_head(b"", "0a" * 16), [messages.encode(claim), messages.encode(Payload(encode(snapshot)))]
    )
    assert list(messages_in(frame)) == [snapshot]
    assert not list(messages_in(messages.frame(messages.frame_head(b"", "0a" * 16), [messages.encode(claim)])))


def test_oversized_frames_and_documents_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    checker = Bounds()
    checker.look(cluster)
    checker.performs(cluster, cluster.hosts[0], Send(Peer("a", "b"), Lane.BULK, b"x"))
    assert checker.findings == []
    checker.performs(cluster, cluster.hosts[0], Send(Peer("a", "b"), Lane.BULK, bytes(FRAME_SIZE_BYTES_MAX + 1)))
    monkeypatch.setattr("simulations.checkers.bounds.DOCUMENT_SIZE_BYTES_MAX", 10)
    monkeypatch.setattr("simulations.checkers.bounds.UNWRITTEN_MAX", -1)
    checker.look(cluster)
    findings = " ".join(finding.said for finding in checker.findings)
    assert "sent an oversized frame of" in findings
    assert "holds oversized documents" in findings
    assert "too many pending disk writes" in findings


def test_an_acknowledged_command_without_effect_is_detected_unless_it_was_superseded() -> None:
    cluster = settled(cluster_of(4, 1), app(2))
    commands = CommandLog(cluster)
    checker = Acknowledged(commands)
    now = cluster.clock.now
    commands.given += [
        IssuedCommand("deploy", "shop", {}, "n0", now - 5.0, now - 4.0),
        IssuedCommand("scale", "shop", {"services": {"web": 7}}, "n0", now - 3.0, now - 2.0),
    ]
    assert ["scale " in message for message in checker.judge(cluster)] == [True]
    commands.given.append(IssuedCommand("scale", "shop", {"services": {"web": 2}}, "n1", now - 1.0, now - 0.9))
    assert list(checker.judge(cluster)) == []
    commands.given.append(IssuedCommand("remove", "shop", {}, "n1", now - 0.5, now))
    assert ["remove " in message for message in checker.judge(cluster)] == [True]


@pytest.mark.parametrize("operation", ["deploy", "scale", "remove"])
def test_a_command_counts_as_stored_while_one_disk_that_had_it_at_acknowledgement_has_it(operation: str) -> None:
    cluster, commands, copy_tracker = tracked_cluster()
    command = commands.give(cluster.hosts[0], "deploy", "shop", {"spec": to_json(app(4))})
    cluster.run(5.0)
    if operation != "deploy":
        assert copy_tracker.still_stored(command, expelled(cluster))
        sizes = {"services": {"web": 3}} if operation == "scale" else {}
        command = commands.give(cluster.hosts[0], operation, "shop", {"app": "shop", **sizes})
        cluster.run(0.1)
    assert command.is_acknowledged
    for host in cluster.hosts[1:]:
        host.storage.wipe()
    cluster.hosts[0].storage.damage(Table.NODE, "ids")  # This record is unrelated to the command.
    assert copy_tracker.still_stored(command, expelled(cluster))
    cluster.answer(cluster.hosts[1], "expel", {"node": "n0"})
    assert not copy_tracker.still_stored(command, expelled(cluster))


@pytest.mark.parametrize("days", [6, 8])
def test_the_change_of_an_isolated_node_must_survive_until_the_others_forget_that_node(days: int) -> None:
    cluster, commands, copy_tracker = tracked_cluster()
    settled(cluster, app(4)).cut(cluster.hosts[0])
    cluster.run(15.0)
    command = commands.give(cluster.hosts[0], "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.run(5.0)
    for host in cluster.hosts:
        cluster.driver.skip_time(host, days * 86_400.0)
    cluster.run(65.0)
    assert command.is_acknowledged
    assert copy_tracker.still_stored(command, expelled(cluster)) == (days < 7)


def test_containers_without_a_document_are_a_violation_unless_every_disk_has_lost_it() -> None:
    cluster = cluster_of(4, 1)
    disk_log = DiskRecords()
    cluster.watch(disk_log)
    settled(cluster, app(4))
    checker = RunningSlots(disk_log)
    assert list(checker.judge(cluster)) == []
    first, *others = cluster.hosts
    for host in others:
        cluster.kill(host, with_host=False)
        host.storage.wipe()
    cluster.kill(first, with_host=False)
    ((id, stored),) = first.storage.load().documents.items()
    first.storage.write([DropDocument(id)])
    first.storage.damage(Table.NODE, "ids")
    assert ["no node has its document" in message for message in checker.judge(cluster)] == [True]
    first.storage.write([PutSnapshot(id, stored.snapshot)])
    first.storage.wipe()
    assert list(checker.judge(cluster)) == []


def test_commands_for_two_deployments_with_the_same_name_do_not_supersede_each_other() -> None:
    cluster, commands, copy_tracker = tracked_cluster()
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(15.0)
    given = [
        commands.give(host, "deploy", "shop", {"spec": to_json(app(count))})
        for host, count in ((cluster.hosts[0], 2), (cluster.hosts[2], 1))
    ]
    cluster.run(5.0)
    given.append(commands.give(cluster.hosts[2], "scale", "shop", {"app": "shop", "services": {"web": 2}}))
    cluster.run(5.0)
    assert [command.is_acknowledged for command in given] == [True] * 3
    first, second, scaled = given
    assert not copy_tracker.share_instance(first, second)
    assert not copy_tracker.share_instance(first, scaled)
    assert copy_tracker.share_instance(second, scaled)


def test_a_removal_wins_over_a_later_command_on_the_other_side_of_a_partition() -> None:
    cluster, commands, copy_tracker = tracked_cluster()
    commands.give(cluster.hosts[0], "deploy", "shop", {"spec": to_json(app(4))})
    cluster.run(10.0)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    removed = commands.give(cluster.hosts[0], "remove", "shop", {"app": "shop"})
    cluster.run(5.0)
    scaled = commands.give(cluster.hosts[2], "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.run(15.0)
    assert removed.is_acknowledged
    assert scaled.is_acknowledged
    cluster.heal()
    assert cluster.run_until(lambda: not cluster.running(), 60.0)
    assert list(Acknowledged(commands, copy_tracker).judge(cluster)) == []


def test_an_automatically_rolled_back_deploy_counts_as_done_if_it_allowed_rollback() -> None:
    cluster = settled(cluster_of(3, 1), app(2))
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.3))
    commands, rollback = CommandLog(cluster), Update(failure_action=FailureAction.ROLLBACK)
    command = commands.give(cluster.hosts[0], "deploy", "shop", {"spec": to_json(app(2, image="bad", update=rollback))})
    cluster.run(30.0)
    assert command.is_acknowledged
    assert list(Acknowledged(commands).judge(cluster)) == []
    for other in (app(2, image="bad"), app(3, image="bad", update=rollback)):
        command.arguments = {"spec": to_json(other)}
        assert ["deploy " in message for message in Acknowledged(commands).judge(cluster)] == [True]


def test_the_command_log_records_replies_and_an_error_is_not_an_acknowledgement() -> None:
    cluster = settled(cluster_of(4, 1), app(2))
    commands = CommandLog(cluster)
    good = commands.give(cluster.hosts[0], "scale", "shop", {"app": "shop", "services": {"web": 3}})
    bad = commands.give(cluster.hosts[0], "scale", "shop", {"app": "shop", "services": {"nothing": 3}})
    cluster.run(5.0)
    needless = commands.give(cluster.hosts[1], "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.run(5.0)
    assert [command.was_no_op for command in (good, bad, needless)] == [False, False, True]
    assert good.is_acknowledged
    assert bad.answered_s is not None
    assert not bad.is_acknowledged


def test_a_command_issued_under_clock_skew_is_not_superseded_by_a_later_one() -> None:
    cluster = settled(cluster_of(4, 1), app(2))
    commands, now = CommandLog(cluster), cluster.clock.now
    wrong = IssuedCommand("scale", "shop", {"services": {"web": 7}}, "n0", now - 3.0, now - 2.0)
    right = IssuedCommand("scale", "shop", {"services": {"web": 2}}, "n1", now - 5.0, now - 4.0)
    commands.given += [right, wrong]
    assert ["scale " in message for message in Acknowledged(commands).judge(cluster)] == [True]
    cluster.hosts[3].wall_skew_s = 3600.0
    right.clock_skew_s = commands.give(
        cluster.hosts[0], "scale", "shop", {"app": "shop", "services": {"web": 2}}
    ).clock_skew_s
    assert right.clock_skew_s == 3600.0
    cluster.hosts[3].wall_skew_s = 0.0
    assert (
        commands.give(cluster.hosts[0], "scale", "shop", {"app": "shop", "services": {"web": 2}}).clock_skew_s == 3600.0
    )
    assert list(Acknowledged(commands).judge(cluster)) == []


def test_a_no_op_retry_counts_if_the_first_attempt_took_effect() -> None:
    cluster, commands, copy_tracker = tracked_cluster()
    host = cluster.hosts[0]
    commands.give(host, "deploy", "shop", {"spec": to_json(app(2))})
    cluster.run(5.0)
    done = commands.give(host, "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.run(5.0)
    assert list(Acknowledged(commands, copy_tracker).judge(cluster)) == []
    done.was_no_op = True
    assert list(Acknowledged(commands, copy_tracker).judge(cluster)) == []
    needless = commands.give(host, "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.run(5.0)
    assert needless.was_no_op
    assert [copy_tracker.saw_change(command) for command in (done, needless)] == [True, False]
    assert ["deploy " in message for message in Acknowledged(commands).judge(cluster)] == [True]


def test_a_command_sent_to_a_non_member_is_executed_by_a_member() -> None:
    cluster = settled(cluster_of(8, 1), app(1, resilience=2))
    outside = next(host for host in cluster.hosts if not host.storage.load().documents)
    commands = CommandLog(cluster)
    far = commands.give(outside, "scale", "shop", {"app": "shop", "services": {"web": 3}})
    unknown = commands.give(outside, "scale", "nothing", {"app": "nothing", "services": {"web": 3}})
    assert cluster.run_until(lambda: far.answered_s is not None and unknown.answered_s is not None, 30.0)
    assert far.is_acknowledged
    assert sum(host.agent.counters["orders_taken"] for host in cluster.live() if host.agent) > 0
    assert unknown.is_over
    assert unknown.error is not None
    assert unknown.error.code is ErrorCode.NOT_FOUND
    cluster.run(10.0)
    assert list(Acknowledged(commands).judge(cluster)) == []


def test_a_command_whose_relay_died_never_counts_as_finished() -> None:
    cluster = settled(cluster_of(8, 1), app(1, resilience=2))
    outside = next(host for host in cluster.hosts if not host.storage.load().documents)
    commands = CommandLog(cluster)
    interrupted = commands.give(outside, "scale", "shop", {"app": "shop", "services": {"web": 3}})
    cluster.kill(outside)
    cluster.run(60.0)
    assert not interrupted.is_over
    late = IssuedCommand(
        "scale", "shop", {}, "n0", 0.0, answered_s=1.0, error=CommandError(ErrorCode.TIMEOUT, "no answer")
    )
    assert not late.is_over


def test_an_exception_crashes_only_one_agent_and_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = cluster_of(4, 1)
    checker = Crashes()
    cluster.driver.ended = lambda host, error: checker.ended(cluster, host, error)
    assert cluster.hosts[2].agent is not None
    victim, receive = cluster.hosts[2].agent.swim, Swim.receive

    def fail(swim: Swim, *arguments: Any) -> Any:
        if swim is victim:
            raise RuntimeError("a mistake")
        return receive(swim, *arguments)

    monkeypatch.setattr(Swim, "receive", fail)
    cluster.run(10.0)
    assert [finding.said for finding in checker.findings] == ["the agent on n2 crashed: RuntimeError: a mistake"]
    assert len(cluster.live()) == 3
    assert cluster.sees_all()


def test_an_agent_that_cannot_start_is_reported_and_the_others_keep_running() -> None:
    cluster = cluster_of(3, 1)
    checker = Crashes()
    cluster.driver.ended = lambda host, error: checker.ended(cluster, host, error)
    host = cluster.hosts[2]
    cluster.kill(host)
    host.storage.write([PutRecord(Table.TRUST, "tls", b"nothing")])
    cluster.start(host)
    assert "the agent on n2 crashed: InvalidTrustState" in checker.findings[0].said
    cluster.run(1.0)
    assert len(cluster.live()) == 2


def test_an_error_in_the_simulator_is_a_finding_with_its_location(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(clock: Clock, now: float) -> None:
        raise RuntimeError("a mistake")

    run = Run(Scenario(name="calm", for_s=5.0, hosts=(Hosts(2),)))
    monkeypatch.setattr(Clock, "run_until", fail)
    result = run.run_to_completion()
    assert not result.passed
    assert "RuntimeError in test_checkers.py" in result.findings[0].said


def test_too_few_members_and_a_document_missing_from_memory_are_detected() -> None:
    cluster = settled(cluster_of(5, 1), app(3))
    member = next(host for host in cluster.hosts if host.agent and host.agent.deployments)
    assert member.agent is not None
    forgotten = dict(member.agent.here.deployments)
    member.agent.here.deployments.clear()
    problems = liveness(cluster)
    assert any("is stored on" in problem and "expected" in problem for problem in problems)
    assert any("documents on disk but 0 in memory" in problem for problem in problems)
    member.agent.here.deployments.update(forgotten)
    assert liveness(cluster) == []


def test_withdrawing_and_stopping_a_slot_that_fails_on_all_other_nodes_is_detected() -> None:
    cluster = settled(cluster_of(4, 1), app(4))
    safety, here, there = Safely(), cluster.hosts[1], cluster.hosts[2]
    (container,) = here.engine.present(cluster.clock.now)
    slot = container.labels.slot
    for others, count in ((PromiseState.HEALTHY, 0), (PromiseState.FAILING, 1)):
        rewrite(cluster, there, slot, others)
        for mine in (PromiseState.HEALTHY, PromiseState.WITHDRAWN):
            rewrite(cluster, here, slot, mine)
            (id,) = here.storage.load().documents
            safety.wrote(cluster, here, [PutSnapshot(id, here.storage.load().documents[id].snapshot)])
        safety.performs(cluster, here, StopContainer(1, "docker", container.id, 0.0))
        assert len([message for message in safety.violations if "without knowing of another node" in message]) == count


def stop_findings(cluster, safety, host, slot, before):
    """Write that ``host`` withdraws ``slot`` from the state ``before``, stop its container, and count the findings."""
    for state in (before, PromiseState.WITHDRAWN):
        rewrite(cluster, host, slot, state)
        ((id, stored),) = host.storage.load().documents.items()
        safety.wrote(cluster, host, [PutSnapshot(id, stored.snapshot)])
    (container,) = (each for each in host.engine.present(cluster.clock.now) if each.labels.slot == slot)
    safety.performs(cluster, host, StopContainer(1, "docker", container.id, 0.0))
    return sum("without knowing of another node" in message for message in safety.violations)


@pytest.mark.parametrize(("rival", "count"), [(PromiseState.HEALTHY, 0), (PromiseState.FAILING, 1)])
def test_a_withdrawal_is_judged_by_what_the_host_knew_when_it_decided(rival, count):
    cluster = settled(cluster_of(3, 1), app(3))
    safety, here, there = Safely(), cluster.hosts[1], cluster.hosts[2]
    slot = here.engine.present(cluster.clock.now)[0].labels.slot
    rewrite(cluster, there, slot, rival)
    cluster.restart(here)
    safety.performs(cluster, here, Notify(Event(0.0, "promise", "", "shop", slot, "withdrawn")))
    rewrite(cluster, there, slot, PromiseState.FAILING)
    assert stop_findings(cluster, safety, here, slot, PromiseState.HEALTHY) == count


@pytest.mark.parametrize(("own", "is_replacing", "count"), [("starting", 1, 0), ("starting", 0, 1), ("healthy", 1, 1)])
def test_a_failure_that_reaches_the_disk_with_the_withdrawal_justifies_only_a_handover(own, is_replacing, count):
    cluster = settled(cluster_of(3, 1), app(3))
    safety, here, there = Safely(), cluster.hosts[1], cluster.hosts[2]
    slot = here.engine.present(cluster.clock.now)[0].labels.slot
    rewrite(cluster, there, slot, PromiseState.FAILING, instead_of=(here.node,) * is_replacing)
    cluster.restart(here)
    for state in (own, "withdrawn"):
        safety.performs(cluster, here, Notify(Event(0.0, "promise", "", "shop", slot, state)))
    assert stop_findings(cluster, safety, here, slot, PromiseState.HEALTHY) == count


@pytest.mark.parametrize(("own", "has_left", "count"), [("failing", 1, 0), ("failing", 0, 1), ("healthy", 1, 1)])
def test_a_failure_that_never_reaches_the_disk_lets_a_sidecar_follow_only_an_owner_that_has_left(own, has_left, count):
    sidecar = Service("side", image="img", network_of="web", network_mode="none")
    cluster, safety = settled(cluster_of(2, 1), Spec("shop", (sidecar, *app(1).services))), Safely()
    there, here = sorted(cluster.hosts, key=lambda host: len(host.engine.present(cluster.clock.now)))
    if has_left:
        rewrite(cluster, here, "web/1", PromiseState.WITHDRAWN)
        rewrite(cluster, there, "web/1", PromiseState.HEALTHY)
    cluster.restart(here)
    for state in (own, "withdrawn"):
        safety.performs(cluster, here, Notify(Event(0.0, "promise", "", "shop", "side/1", state)))
    rewrite(cluster, there, "side/1", PromiseState.FAILING)
    assert stop_findings(cluster, safety, here, "side/1", PromiseState.HEALTHY) == count


@pytest.mark.parametrize(("is_moved", "count"), [(True, 0), (False, 1)])
def test_a_starting_reader_may_stop_only_if_its_writer_was_moved_away(is_moved, count):
    volume = Mount(MountType.VOLUME, "data", "/data")
    reader = Service("reader", image="img", mounts=(replace(volume, read_only=True),))
    cluster = settled(
        cluster_of(2, 1), Spec("shop", (reader, *app(1, mounts=(volume,), partition=Partition.HOLD).services))
    )
    there, here = sorted(cluster.hosts, key=lambda host: len(host.engine.present(cluster.clock.now)))
    ((id, deployment),) = here.agent.deployments.items()
    draft = deployment.document.draft()
    draft.claim(order("web/1", 1, (there if is_moved else here).node))
    here.storage.write([AppendChanges(id, (deployment.document.commit(draft),))])
    rewrite(cluster, here, "web/1", PromiseState.WITHDRAWN)
    rewrite(cluster, there, "reader/1", PromiseState.FAILING)
    assert stop_findings(cluster, Safely(), here, "reader/1", PromiseState.STARTING) == count


def test_an_expulsion_by_an_already_expelled_node_has_no_effect() -> None:
    cluster = settled(cluster_of(5, 1), app(2))
    victim, others = cluster.hosts[2], [host for host in cluster.hosts if host is not cluster.hosts[2]]
    cluster.partition([victim], others)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n2"})
    cluster.answer(victim, "expel", {"node": cluster.hosts[3].node})
    assert expelled(cluster) == {victim.node, cluster.hosts[3].node}
    assert cluster.hosts[0].agent is not None
    assert victim.agent is not None
    for statement in cluster.hosts[0].agent.standing.ledger.without(()):
        victim.agent.here.trust.ledger_sync.heard(statement)
    cluster.run(30.0)
    assert expelled(cluster) == {victim.node}
    assert liveness(cluster) == []


def test_pending_gossip_is_reported_until_it_is_sent_unless_the_agent_is_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = settled(cluster_of(4, 1), app(2))
    cluster.run(10.0)
    checker, host = GossipSettled(), cluster.hosts[1]
    assert list(checker.judge(cluster)) == []
    assert host.agent is not None
    host.agent.swim.advertise(Advertisement((), b"new data"), cluster.clock.now)
    problems = list(checker.judge(cluster))
    assert ["1 of 4 agents, including n1" in problems[0], "1 of 4 agents disagree with the rest" in problems[1]] == [
        True,
        True,
    ]
    with monkeypatch.context() as patch:
        patch.setattr(Swim, "has_news", False)
        assert ["1 of 4 agents disagree with the rest" in message for message in checker.judge(cluster)] == [True]
    cluster.run(30.0)
    assert list(checker.judge(cluster)) == []
    for other in cluster.hosts:
        if other is not host:
            cluster.kill(other)
    cluster.run(30.0)
    host.agent.swim.advertise(Advertisement((), b"unsent data"), cluster.clock.now)
    assert host.agent.swim.has_news
    assert list(checker.judge(cluster)) == []


def test_members_that_decide_differently_on_the_same_information_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = settled(cluster_of(5, 1), app(4))
    honest, checker = Decisions(), Decisions()
    honest.look(cluster)
    assert honest.findings == []
    real = assignment.live_members
    monkeypatch.setattr(
        "simulations.checkers.decisions.live_members",
        lambda state, view: real(state, view)[: 1 + (view.node == cluster.hosts[0].node)],
    )
    checker.look(cluster)
    assert any("make different decisions" in finding.said for finding in checker.findings)


@pytest.mark.parametrize("is_new", [False, True], ids=["sent back", "new"])
def test_a_drained_node_may_get_an_old_promise_back_but_make_no_new_one(is_new):
    cluster = settled(cluster_of(3, 1), app(3))
    host, checker = cluster.hosts[1], DrainedNodes()
    cluster.watch(checker)
    ((id, deployment),) = host.agent.deployments.items()
    (promise,) = deployment.state.promises_of(host.node)
    cluster.answer(host, "drain")
    assert cluster.run_until(lambda: not host.engine.present(cluster.clock.now), 60.0)

    def write(claim, state):
        document = host.agent.deployments[id].document
        draft = document.draft()
        draft.promise(replace(promise, claim=claim, state=state))
        document.commit(draft)
        checker.performs(cluster, host, Persist(0, ()))

    cluster.run(1.0)
    write(replace(promise.claim, lamport=100), PromiseState.WITHDRAWN)
    checker.performs(cluster, host, Notify(Event(0.0, "drain", "drained again")))
    write(replace(promise.claim, lamport=101) if is_new else promise.claim, PromiseState.HEALTHY)
    assert [finding.said for finding in checker.findings] == [f"n1 took {promise.slot} although it is drained"] * is_new
