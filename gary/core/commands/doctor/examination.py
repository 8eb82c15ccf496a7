"""Runs ``gary doctor`` on the agent: collects facts from this host and from peers, then runs the checks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Network
from math import isfinite
from typing import TYPE_CHECKING, TypeVar

from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import locate_others
from gary.core.commands.doctor.checks import examine
from gary.core.commands.doctor.facts import (
    BackupFacts,
    CapacityFacts,
    ClockFacts,
    DialFacts,
    HealthFacts,
    HostFacts,
    LogFacts,
    NameFacts,
    NetworkFacts,
    PathFacts,
    PeerFacts,
    RangeFacts,
    ReplicationFacts,
    TrustFacts,
    TunnelFacts,
)
from gary.core.commands.doctor.host_access import needs_of
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.problem_json import host_problem_rows, verdict
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.survey import survey_all
from gary.core.commands.replies.loss_json import lost_rows
from gary.core.deployments.backups import backup_history
from gary.core.deployments.status.problems import of_backups, of_fault, of_group
from gary.core.host.host_policy import ALL
from gary.core.io.data_requests import Feature, TryFeatures
from gary.core.io.io_requests import (
    DiskFacts,
    FindRouteLimits,
    InspectDisk,
    ListRoutes,
    MeasureLogs,
    ProbePort,
    ProbeTunnel,
)
from gary.core.nodes.node_profile import PROTOCOL
from gary.core.tasks import TaskFailed, TimedOut
from gary.model.errors import CommandError
from gary.model.identity import NodeId, service_of
from gary.network.base import Wanted
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import RuntimeName
from gossip import Status

if TYPE_CHECKING:
    from gary.core.commands.doctor.facts import NamedVerdict
    from gary.protocol.replies.diagnostics import DoctorReply, HostNeed
    from gary.protocol.replies.problems import ProblemRow

CLOCKS_MAX = 5
CLOCK_WAIT_S = 3.0
"""The timeout for reading a peer's clock. Requests are retried after this time, so a later reply could belong to either
attempt and its round-trip time would be unknown.
"""
DIALS_ASKED_MAX = 3
DIAL_WAIT_S = 4.0
EXAMINATION_WAIT_S = 5.0
PATHS_MAX = 32
"""The maximum number of peers to probe through the tunnel."""
FAILURES_MAX = 4
FAILURE_LENGTH_MAX = 200
Reply = TypeVar("Reply")


async def doctor(here: CommandedNode, command: Command) -> DoctorReply:
    examination = _Examination(here)
    findings = [finding.to_json() for finding in examine(await examination.collect())]
    elsewhere = [place for place in locate_others(here) if place["holders"]]
    return {"findings": findings, "elsewhere": elsewhere, "host_access": examination.host_access}


class _Examination:
    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._others = sorted(node for node in here.cluster.alive if node != here.node)
        self._disk = DiskFacts("the state directory", failure=f"reading timed out after {EXAMINATION_WAIT_S:g} s")
        self._lacking_features: tuple[tuple[Feature, str], ...] | None = None
        self._logs: tuple[LogFacts, ...] = ()
        self._clocks: list[ClockFacts] = []
        self._dials: list[DialFacts] = []
        self._transfer_ports: dict[NodeId, tuple[str, str]] = {}
        self._tunnel: TunnelFacts | None = None
        self._ranges: RangeFacts | None = None
        self._replication: list[ReplicationFacts] = []
        self._applications: list[NamedVerdict] = []
        self.host_access: list[HostNeed] | None = None
        """What this node's applications need, or None if the engine has not listed its volumes."""

    async def collect(self) -> HostFacts:
        """Return the facts once all are collected, or those that are known at the timeout."""
        here = self._node
        asked = here.rng.sample(self._others, min(CLOCKS_MAX, len(self._others)))
        steps = [self._survey(), self._inspect_disk(), self._measure_logs(), *map(self._compare_clock, asked)]
        steps += self._list_host_access(), *map(self._ask_to_dial, asked[:DIALS_ASKED_MAX])
        if RuntimeName.DOCKER in here.engines.answering():
            steps.append(self._try_features())
        if here.networks.are_on:
            steps += self._probe_tunnel(), self._list_routes()
        with suppress(TimedOut):
            await here.tasks.timeout(here.tasks.all_of(dict(enumerate(steps))), EXAMINATION_WAIT_S)
        return self._facts()

    async def _list_host_access(self) -> None:
        here = self._node
        seen = await here.volumes.look()
        volumes, held = [each for some in seen.found.values() for each in some], sorted(here.deployments.items())
        if not seen.failures.keys() & {*here.engines.answering()}:
            self.host_access = [row for id, each in held for row in needs_of(id, each.state, volumes)]

    async def _try_features(self) -> None:
        self._lacking_features = await self._node.tasks.io(TryFeatures())

    async def _inspect_disk(self) -> None:
        self._disk = await self._node.tasks.io(InspectDisk())

    async def _measure_logs(self) -> None:
        here = self._node
        owners = {
            container: deployment.name
            for id, deployment in here.deployments.items()
            for container in here.engines.containers(id)
        }
        with suppress(TaskFailed):  # The check of the engines reports one that fails here.
            sizes = await here.tasks.io(MeasureLogs(here.engines.ids_by_runtime(owners)))
            measured = (container for container in owners if container.id in sizes)
            self._logs = tuple(LogFacts(owners[c], service_of(c.labels.slot), sizes[c.id]) for c in measured)

    async def _probe_tunnel(self) -> None:
        here, peers = self._node, self._node.networks.peers()
        live = [node for node in peers if node in here.cluster.alive]
        tried = {node: peers[node] for node in here.rng.sample(live, min(PATHS_MAX, len(live)))}
        facts = TunnelFacts(here.settings.tunnel_port, here.networks.mtu)
        self._tunnel = replace(facts, failure=f"timed out after {EXAMINATION_WAIT_S:g} s")
        try:
            sizes = await here.tasks.io(ProbeTunnel(Wanted(here.networks.networks(), tuple(tried.values()))))
            limits = await here.tasks.io(FindRouteLimits(tuple(tried.values())))
        except TaskFailed as error:
            self._tunnel = replace(facts, failure=error.message)
            return
        paths = (
            PathFacts(
                here.cluster.display_name(node),
                peer.endpoint.rpartition(":")[2],
                sizes[peer.key],
                limits.get(peer.key, 0),
            )
            for node, peer in tried.items()
            if peer.key in sizes
        )
        self._tunnel = replace(facts, paths=tuple(sorted(paths, key=lambda path: path.peer)))

    async def _list_routes(self) -> None:
        networks = self._node.networks
        self._ranges = RangeFacts(networks.space, failure=f"timed out after {EXAMINATION_WAIT_S:g} s")
        try:
            taken, failure = await self._node.tasks.io(ListRoutes()), ""
        except TaskFailed as error:
            taken, failure = (), error.message
        used = tuple(IPv4Network(network.addresses) for network in networks.networks())
        routes = (*(route.addresses for route in taken if not route.network), *networks.peer_addresses())
        self._ranges = RangeFacts(networks.space, used, routes, failure)

    async def _survey(self) -> None:
        for deployment, found in (await survey_all(self._node)).items():
            if deployment.state.effective is not None:
                self._applications.append({"name": deployment.name, **verdict(self._node, deployment, found)})
            described = GroupJson(self._node, deployment)
            troubled = {
                each.id for each in found if any(of_group(deployment.state, described.health(each), described.names))
            }
            for row in described.groups(found):
                arrived = tuple(copy["node_name"] for copy in row["copies"] if copy["age_s"] is not None)
                name, current = f"{deployment.name}/{row['name']}", () if row["id"] in troubled else arrived
                unordered = tuple((each["node_name"], each["remedy"]) for each in row["unordered"])
                disk = row["home"] or "", row["slow_sync_ms"]
                self._replication.append(ReplicationFacts(name, current, len(row["kept"]), unordered, *disk))

    async def _compare_clock(self, node: NodeId) -> None:
        """Read a peer's clock, and then test the connection to its file transfer port, if that is a fixed one."""
        here, name, asked_at = self._node, self._node.cluster.display_name(node), self._node.clock.now
        if (reply := await self._ask(node, ops.CLOCK, CLOCK_WAIT_S)) is None:
            return
        at_s, port, member = reply.get("at"), reply.get("content_port"), here.swim.member(node)
        if isinstance(at_s, int | float) and isfinite(at_s):
            one_way_s = (here.clock.now - asked_at) / 2
            self._clocks.append(ClockFacts(name, at_s + one_way_s - here.clock.wall_s(), one_way_s))
        if member is not None and type(port) is int and 0 < port < 2**16:
            try:
                self._transfer_ports[node] = name, await here.tasks.io(ProbePort(member.address, port))
            except TaskFailed as error:
                self._transfer_ports[node] = name, error.message

    async def _ask_to_dial(self, node: NodeId) -> None:
        reply = await self._ask(node, ops.DIAL_BACK, DIAL_WAIT_S)
        if reply is not None and isinstance(failures := reply.get("failures"), list):
            texts = tuple(str(failure)[:FAILURE_LENGTH_MAX] for failure in failures[:FAILURES_MAX])
            self._dials.append(DialFacts(self._node.cluster.display_name(node), texts))

    async def _ask(self, node: NodeId, operation: Operation[Reply], wait_s: float) -> Reply | None:
        """Return the reply of a peer, unchecked. The checks report a fact that no peer has confirmed."""
        try:
            return await self._node.tasks.call(node, operation, {}, wait_s)
        except CommandError:
            return None

    def _host_problems(self) -> Iterator[tuple[ProblemRow, str]]:
        here = self._node
        errors = {of_fault(here.node, fault).code: error for fault, error in here.conditions.errors.items()}
        for row in host_problem_rows(here):
            yield row, errors.get(row["code"], "") if row["node"] == here.node else ""

    def _facts(self) -> HostFacts:
        here = self._node
        failures = [
            here.write_queue.failure,
            *(deployment.store.failure for deployment in here.deployments.values()),
        ]
        rooms = filter(None, map(here.cluster.room, here.cluster.alive))
        return HostFacts(
            host_problems=tuple(self._host_problems()),
            failed_conditions=frozenset(fault.condition for fault in here.conditions.faults),
            applications=tuple(sorted(self._applications, key=lambda summary: summary["name"])),
            lost=tuple(lost_rows(here)),
            is_on_hold=here.is_on_hold,
            disk=self._disk,
            write_failure=next(filter(None, failures), ""),
            engines=here.engines.facts(),
            lacking_features=self._lacking_features,
            unrotated_logs=self._logs,
            version=here.settings.version,
            protocol=PROTOCOL,
            unsupported_frames=here.swim.counters().get("drop_version", 0),
            health=HealthFacts(here.swim.local_health, here.swim.counters().get("stalls", 0)),
            peers=tuple(self._peers()),
            clocks=tuple(sorted(self._clocks, key=lambda result: result.peer)) if self._others else None,
            names=tuple(self._names()),
            address=here.swim.address,
            dials=tuple(sorted(self._dials, key=lambda result: result.peer)),
            trust=self._trust(),
            network=self._network(),
            tunnel=self._tunnel,
            ranges=self._ranges,
            transfer_ports=tuple(sorted(self._transfer_ports.values())),
            failed_downloads=tuple(sorted(set(self._failed_downloads()))),
            backups=tuple(sorted(self._backups(), key=lambda backups: backups.application)),
            replication=tuple(sorted(self._replication, key=lambda group: group.slot)),
            capacities=tuple(self._capacities()),
            accepting_host_access=tuple(sorted(room.name for room in rooms if ALL not in room.policy.declines)),
            drained=tuple(sorted(map(here.cluster.display_name, filter(here.cluster.is_drained, here.cluster.alive)))),
        )

    def _capacities(self) -> Iterator[CapacityFacts]:
        cluster = self._node.cluster
        for node in sorted(cluster.alive):
            if (profile := cluster.profile(node)) and not profile.room.only_votes:
                used = profile.used() if node == self._node.node else profile.used_at_least()
                is_accepting = profile.room.accepting and bool(profile.room.runtimes)
                yield CapacityFacts(cluster.display_name(node), profile.total(), used, is_accepting)

    def _backups(self) -> Iterator[BackupFacts]:
        now_s = self._node.clock.wall_s()
        for deployment in self._node.deployments.values():
            state = deployment.state
            if (backup := backup_history.backup_of(state)) is None or any(of_backups(state, now_s)):
                continue
            if (record := backup_history.last_record(state, backup)) is None:
                yield BackupFacts(deployment.name, None, is_paused=backup.is_paused, was_restored=bool(state.restores))
                continue
            age_s = backup_history.age_s(record, now_s) if record.good else None
            check_age_s = backup_history.check_age_s(record, now_s) if record.check.number else None
            yield BackupFacts(
                deployment.name, age_s, record.warning, backup.is_paused, check_age_s, bool(state.restores)
            )

    def _failed_downloads(self) -> Iterator[str]:
        for id, deployment in self._node.deployments.items():
            for item in self._node.supply.content_of(id).items.values():
                if (lack := item.lack()) and lack.is_failing:
                    yield f"{deployment.name}: {lack.reason}"

    def _trust(self) -> TrustFacts:
        here, ledger = self._node, self._node.standing.ledger
        wall_s, expulsions = here.clock.wall_s(), ledger.expulsions
        contested = {
            tuple(sorted((expulsions[node][0].name, expulsions[other][0].name)))
            for node in expulsions
            for other in ledger.opponents(node)
        }
        return TrustFacts(
            is_present=here.standing.is_certified,
            vouches=here.standing.vouches,
            lacks_secret=here.standing.lacks_secret and here.settings.vouches,
            others_until_s=tuple(until_s - wall_s for until_s in here.standing.overlaps_until_s(wall_s)),
            is_refused=here.trust.is_left_behind or here.is_on_hold,
            is_expelled=here.is_expelled,
            expelled=tuple(sorted(statements[0].name for statements in expulsions.values())),
            contested=tuple((first, other) for first, other in sorted(contested)),
        )

    def _network(self) -> NetworkFacts | None:
        obstacles, networks = self._node.settings.network_obstacles, self._node.networks
        return NetworkFacts(obstacles, networks.failure) if obstacles or networks.are_on else None

    def _peers(self) -> list[PeerFacts]:
        here, found, replaced = self._node, [], self._node.losses.find_replaced()
        for member in here.swim.members():
            if member.node == here.node or member.status is Status.LEFT or member.node in replaced:
                continue
            profile = here.cluster.profile(member.node)
            name = here.cluster.display_name(member.node)
            since = None if member.status.live else here.clock.now - here.cluster.died_at(member.node)
            known = (here.settings.version, PROTOCOL) if profile is None else (profile.version, profile.protocol)
            may_be_longer, is_refused = not here.cluster.saw_go_down(member.node), member.node in here.cluster.refused
            found.append(PeerFacts(name, *known, since, may_be_longer=may_be_longer, is_refused=is_refused))
        return sorted([*found, *self._peers_unknown_to_gossip(replaced)], key=lambda peer: peer.name)

    def _peers_unknown_to_gossip(self, replaced: set[NodeId]) -> Iterator[PeerFacts]:
        """Yield the peers that are saved on disk but unknown to gossip."""
        here = self._node
        for node, address in here.enrolment.peers.items():
            if not here.cluster.knows(node) and node not in here.cluster.left and node not in replaced:
                away_s = here.clock.now - here.cluster.missing_since(node)
                yield PeerFacts(here.enrolment.name_of(node), here.settings.version, PROTOCOL, away_s, address)

    def _names(self) -> Iterator[NameFacts]:
        """Yield the names of live nodes only, because a host that lost its disk rejoins under the same name."""
        cluster = self._node.cluster
        for member in self._node.swim.members():
            if member.node in cluster.alive:
                yield NameFacts(cluster.display_name(member.node), member.node, member.address)
