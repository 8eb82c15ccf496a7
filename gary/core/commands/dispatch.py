"""Dispatches each command to its handler by operation name, and decides which callers may run which operations."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from gary.core.commands.access import NodeAccess, RunningCommands, SocketAccess
from gary.core.commands.backups import BackupCommands
from gary.core.commands.command import Command, LocalResponder
from gary.core.commands.container_streams import CONTAINER_TICKET, offer_to_member, request_ticket
from gary.core.commands.content import ContentCommands
from gary.core.commands.deploy_disk_estimate import MEASURE_DATA, answer_measurement
from gary.core.commands.deploy_host_check import CHECK_REPLICATION, answer_check
from gary.core.commands.deployment_lookup import ADVERTISEMENT_WAIT_S, DeploymentLookup
from gary.core.commands.deployments import DeploymentCommands
from gary.core.commands.doctor.requests import Doctor
from gary.core.commands.drain import DRAIN_NODE, DrainCommands
from gary.core.commands.events import Events
from gary.core.commands.history import HistoryCommands
from gary.core.commands.images.member_engines import ASK_ENGINE, MemberEngines
from gary.core.commands.images.resolve import ResolveCommands
from gary.core.commands.join import JoinCommands
from gary.core.commands.leave import LeaveCommands
from gary.core.commands.log_selection import LOCAL_FILTERED_LOGS, LOCAL_FILTERED_PREVIOUS_LOGS
from gary.core.commands.logs import Logs
from gary.core.commands.mounts.path_search import SEARCH_PATHS, answer_search
from gary.core.commands.moves import MoveCommands
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.nodes import NodeCommands
from gary.core.commands.one_offs import OneOffCommands
from gary.core.commands.operators import OperatorCommands
from gary.core.commands.preconditions import held_deployment, is_peer
from gary.core.commands.previous_logs import LOCAL_PREVIOUS_LOGS, PreviousLogs
from gary.core.commands.rebalance import OFFER_SLOTS, RebalanceCommands
from gary.core.commands.relays import SIGNED_COMMAND, Relays
from gary.core.commands.release_data import DataCommands
from gary.core.commands.replication.promote import PromoteCommands
from gary.core.commands.replication.snapshots import SnapshotCommands
from gary.core.commands.secrets import SecretCommands
from gary.core.commands.signed_commands import ClusterOperation, DeploymentOperation, SignedCommands, SignedOperations
from gary.core.commands.snapshot_tickets import offer_snapshot
from gary.core.commands.stats import StatsCommands
from gary.core.commands.status import StatusCommands
from gary.core.commands.stops import StopCommands
from gary.core.commands.streams import Streams
from gary.core.commands.trust import TrustCommands
from gary.core.commands.upgrade import UpgradeCommands
from gary.core.commands.volumes import VolumeCommands
from gary.core.deployments.deployment import Deployment
from gary.core.replication.node_interface import SNAPSHOT_TICKET
from gary.core.rpc import RemoteResponder, Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import JoinFailure

POLL_S = 0.1
_HEALTH_OPERATIONS = ("ps", "status", "promises", "endpoints")


class Commands:
    """The command dispatcher of one node. There are three kinds of callers:

    - A client on this node's own API socket may run any command. If only other nodes store the deployment, the reply
      names them.
    - An operator may send signed commands that other nodes relay, for whatever the operator has been granted.
    - Another node may request operations that involve no deployment. Members of a deployment may also request its
      reports and logs.

    A command ends with an error when its caller loses that access. See ``gary.core.commands.access``.
    """

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._local: dict[int, LocalResponder] = {}
        self._running = RunningCommands(here, self.cancel_responder)
        self._relays = Relays(here)
        self._streams = Streams(here)
        previous = PreviousLogs(here, self._streams)
        self._logs = logs = Logs(here, self._streams, previous.of_all)
        self._events = events = Events(here, self._streams)
        self._join = JoinCommands(here)
        self._leave = LeaveCommands(here)
        cluster = NodeCommands(here)
        drain = DrainCommands(here)
        rebalance = RebalanceCommands(here)
        trust = TrustCommands(here)
        upgrade = UpgradeCommands(here)
        doctor = Doctor(here)
        volumes = VolumeCommands(here)
        moves = MoveCommands(here)
        promote = PromoteCommands(here)
        snapshots = SnapshotCommands(here)
        self._lookup = lookup = DeploymentLookup(here)
        deployments = DeploymentCommands(here, lookup)
        secrets = SecretCommands(here, lookup, deployments)
        backups = BackupCommands(here, lookup, secrets)
        engines = MemberEngines(here)
        resolve = ResolveCommands(here, lookup, engines)
        stats = StatsCommands(here)
        self._one_offs = OneOffCommands(here, secrets, resolve)
        operators = OperatorCommands(here)
        self._status = status = StatusCommands(here, lookup)
        self._for_socket: Mapping[str, ClusterOperation] = {
            "version": cluster.version,
            "nodes": cluster.nodes,
            "join": self._join.join,
            "leave": self._leave.leave,
            "drain": drain.drain,
            "undrain": drain.undrain,
            "trust": trust.trust,
            "invite": trust.invite,
            "invitations": trust.invitations,
            "revoke": trust.revoke,
            "expel": trust.expel,
            "rotate": trust.rotate,
            "admit": trust.admit,
            "upgrade": upgrade.upgrade,
            "finish": upgrade.finish,
            "doctor": doctor.doctor,
            "ps": status.ps,
            "volumes": volumes.volumes,
            "remove_volume": volumes.remove,
            "holders": lookup.holders,
            "resolve": resolve.resolve,
            "deploy": secrets.deploy,
            **backups.for_socket,
            **stats.for_socket,
        }
        self._for_any_node: Mapping[str, ClusterOperation] = {
            "version": cluster.version,
            "clock": doctor.clock,
            "dial_back": doctor.dial_back,
            DRAIN_NODE: drain.requested,
            CHECK_REPLICATION: partial(answer_check, here),
            SEARCH_PATHS: partial(answer_search, here),
            "local_events": events.local_events,
            **moves.for_any_node,
            **stats.for_any_node,
        }
        self._for_members: Mapping[str, DeploymentOperation] = {
            ASK_ENGINE: engines.answer,
            "report": status.report,
            MEASURE_DATA: partial(answer_measurement, here),
            OFFER_SLOTS: rebalance.offer_slots,
            "local_logs": logs.local_logs,
            LOCAL_FILTERED_LOGS: logs.local_logs,
            LOCAL_FILTERED_PREVIOUS_LOGS: previous.of_this_node,
            LOCAL_PREVIOUS_LOGS: previous.of_this_node,
            **ContentCommands(here).operations,
            CONTAINER_TICKET: partial(offer_to_member, here),
            SNAPSHOT_TICKET: partial(offer_snapshot, here),
            **moves.for_members,
            **promote.for_members,
            **snapshots.for_members,
            **backups.for_members,
            **stats.for_members,
            **self._one_offs.for_members,
        }
        self._on_deployments: Mapping[str, DeploymentOperation] = {
            "status": status.status,
            "promises": status.promises,
            "endpoints": status.endpoints,
            "placement": status.placement,
            "scale": deployments.scale,
            "restart": deployments.restart,
            "rebalance": rebalance.rebalance,
            "release": DataCommands(here).release,
            "remove": secrets.remove,
            "secret": secrets.secret,
            "network": deployments.network,
            "grant": operators.grant,
            "logs": logs.logs,
            CONTAINER_TICKET: partial(request_ticket, here),
            "events": events.of_deployment,
            **HistoryCommands(here, deployments).on_deployments,
            **StopCommands(deployments).on_deployments,
            **moves.on_deployments,
            **promote.on_deployments,
            **snapshots.on_deployments,
            **backups.on_deployments,
            **stats.on_deployments,
            **self._one_offs.on_deployments,
        }
        ordered = {
            **self._on_deployments,
            "resolve": resolve.ordered,
            "deploy": secrets.update,
            **backups.signed,
            "previous_logs": previous.of_all,
            "filtered_logs": logs.logs,
            "hello": operators.hello,
            "summary": status.summary,
            "staying": drain.staying,
        }
        ordered_of_cluster = {
            "expel": trust.expel,
            "rotate": trust.rotate,
            "admit": trust.admit,
            "drain": drain.drain,
            "undrain": drain.undrain,
        }
        self._signed_commands = SignedCommands(
            here, lookup, SignedOperations(ordered, ordered_of_cluster), self._running
        )

    # Requests

    def local(self, number: int, operation: str, arguments: Mapping[str, Any]) -> None:
        """Run a command from this node's own API socket. The reply is emitted as ``Reply`` effects."""
        responder = self._local[number] = LocalResponder(self._node.emit, number)
        until_s = self._node.clock.now + ADVERTISEMENT_WAIT_S
        self._answer(Command(operation, arguments, responder), partial(self._run_when_ready, until_s))
        self._local = {number: known for number, known in self._local.items() if not known.is_cancelled}

    def remote(self, asker: NodeId, operation: str, arguments: Mapping[str, Any], responder: RemoteResponder) -> None:
        """Run an operation that the node ``asker`` requested, and reply through ``responder``."""
        self._answer(Command(operation, arguments, responder, asker), self._run_for_peer)

    def _answer(self, command: Command, run: Callable[[Command], None]) -> None:
        try:
            run(command)
        except CommandError as error:
            command.responder.fail(error)

    def _run_when_ready(self, until_s: float, command: Command) -> None:
        """Run the command once this node knows enough about its peers, or at ``until_s`` at the latest.

        A command about an unknown deployment waits for live nodes to advertise theirs. Otherwise a deployment that
        exists on another node would be created again, without its data. A status command waits while the agent is
        starting, since it would report every replica as unhealthy.
        """
        clock, name = self._node.clock, command.deployment
        is_unknown = bool(name) and self._lookup.may_be_held(self._lookup.id_of(name))
        is_early = command.operation in _HEALTH_OPERATIONS and self._status.is_catching_up()
        if clock.now >= until_s or not (is_unknown or is_early):
            self._run(command)
        elif not command.responder.is_cancelled:
            run = partial(self._run_when_ready, until_s)
            clock.after(POLL_S, lambda now: self._answer(command, run))

    def _run(self, command: Command) -> None:
        if command.operation in self._for_socket:
            self._for_socket[command.operation](command)
        elif command.operation == "relay":
            self._add_local(command)
            self._relays.relay(command)
        elif command.operation == "events" and not command.arguments.get("app"):
            self._add_local(command)
            self._events.events(command)
        elif command.operation in self._on_deployments:
            deployment = self._lookup.deployment(command.text("app"))
            self._add_local(command, deployment)
            self._on_deployments[command.operation](command, deployment)
        else:
            message = f"unknown operation {command.operation!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "the agent may be older than the client")

    def _add_local(self, command: Command, deployment: Deployment | None = None) -> None:
        """Register a command from the socket, unless this node is already expelled: it still shows what it has."""
        if not self._node.is_expelled:
            self._running.add(command.responder, SocketAccess(deployment if command.has_flag("follow") else None))

    def _run_for_peer(self, command: Command) -> None:
        responder = command.responder
        if command.operation == SIGNED_COMMAND:
            assert isinstance(responder, RemoteResponder)
            self._signed_commands.carry_out(command.arguments.get("envelope"), command.asker, responder)
        elif command.operation in self._for_any_node:
            self._running.add(responder, NodeAccess(command.asker))
            self._for_any_node[command.operation](command)
        elif command.operation in self._for_members:
            deployment = held_deployment(self._node, command)
            if not is_peer(deployment, command.asker):
                raise self._refused(f"only members of the deployment may request {command.operation}")
            self._running.add(responder, NodeAccess(command.asker, deployment))
            self._for_members[command.operation](command, deployment)
        else:
            raise self._refused(f"other nodes may not request the operation {command.operation!r}")

    def _refused(self, message: str) -> CommandError:
        self._node.counters["requests_refused"] += 1
        return CommandError(ErrorCode.REFUSED, message)

    def check_access(self) -> None:
        """End the running commands whose callers have lost access."""
        self._running.check()

    def cancel(self, number: int) -> None:
        """Cancel the local command with this ``number``, because its client no longer waits for the reply."""
        responder = self._local.pop(number, None)
        if responder is not None:
            self.cancel_responder(responder)

    def cancel_responder(self, responder: Responder) -> None:
        """Stop all streams, relays and other work for ``responder``, because its client is gone or has lost access."""
        responder.is_cancelled = True
        self._streams.cancel(responder)
        self._logs.cancel(responder)
        self._relays.cancel(responder)
        self._events.cancel(responder)
        self._leave.cancel(responder)
        self._one_offs.cancel(responder)

    # Inputs for commands in progress

    def logged(self, stream: int, chunk: tuple[str, bytes] | None, at_ns: int) -> None:
        self._logs.logged(stream, chunk, at_ns)

    def is_log_held(self, stream: int) -> bool:
        return self._logs.is_held(stream)

    def reader_lags(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = True

    def reader_caught_up(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = False
            self._node.requests.ask_for_more()

    def joined(self) -> None:
        self._join.joined()

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        self._join.join_failed(address, reason, detail)
