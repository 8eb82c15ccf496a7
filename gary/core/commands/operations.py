"""All operations by name, for each of those who may ask for them, and the inputs that go to operations under way."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from gary.core.commands.cluster import ClusterCommands
from gary.core.commands.command import Command, LocalResponder
from gary.core.commands.content import ContentCommands
from gary.core.commands.deployments import DeploymentCommands
from gary.core.commands.doctor.examination import Doctor
from gary.core.commands.events import Events
from gary.core.commands.images.member_engines import ASK_ENGINE, MemberEngines
from gary.core.commands.images.resolve import ResolveCommands
from gary.core.commands.logs import Logs
from gary.core.commands.lookup import INTRODUCTIONS_S, DeploymentLookup
from gary.core.commands.mounts.path_search import SEARCH_PATHS, answer_search
from gary.core.commands.node import CommandedNode
from gary.core.commands.operators import OperatorCommands
from gary.core.commands.preconditions import held_deployment, is_peer
from gary.core.commands.previous_logs import LOCAL_PREVIOUS_LOGS, PreviousLogs
from gary.core.commands.relays import ORDER, Relays
from gary.core.commands.release_data import DataCommands
from gary.core.commands.secrets import SecretCommands
from gary.core.commands.signed_commands import ClusterOperation, DeploymentOperation, SignedCommands, SignedOperations
from gary.core.commands.status import StatusCommands
from gary.core.commands.streams import Streams
from gary.core.commands.trust import TrustCommands
from gary.core.commands.upgrade import UpgradeCommands
from gary.core.commands.volumes import VolumeCommands
from gary.core.requests import RemoteResponder, Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import JoinFailure

LOOK_AGAIN_S = 0.1
_ABOUT_HEALTH = ("ps", "status", "promises", "endpoints")


class Commands:
    """The operations of one node. Three may ask for them:

    - Whoever uses this node's own socket may ask for everything. If another node holds the deployment, the answer says
      which one.
    - Operators may order, in envelopes that come by way of other nodes, what they are allowed to.
    - Other nodes may ask for what has nothing to do with deployments; fellow members also for reports and logs.
    """

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._local: dict[int, LocalResponder] = {}
        self._relays = Relays(here)
        self._streams = Streams(here)
        previous = PreviousLogs(here, self._streams)
        self._logs = logs = Logs(here, self._streams, previous.of_all)
        self._events = events = Events(here, self._streams)
        self._cluster = cluster = ClusterCommands(here)
        trust = TrustCommands(here)
        upgrade = UpgradeCommands(here)
        doctor = Doctor(here)
        volumes = VolumeCommands(here)
        self._lookup = lookup = DeploymentLookup(here)
        deployments = DeploymentCommands(here, lookup)
        secrets = SecretCommands(here, lookup, deployments)
        engines = MemberEngines(here)
        resolve = ResolveCommands(here, lookup, engines)
        operators = OperatorCommands(here)
        self._status = status = StatusCommands(here, lookup)
        self._of_socket: Mapping[str, ClusterOperation] = {
            "version": cluster.version,
            "nodes": cluster.nodes,
            "join": cluster.join,
            "leave": cluster.leave,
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
            "relay": self._relays.relay,
        }
        self._of_any_node: Mapping[str, ClusterOperation] = {
            "version": cluster.version,
            "clock": doctor.clock,
            "dial_back": doctor.dial_back,
            SEARCH_PATHS: partial(answer_search, here),
            "local_events": events.local_events,
        }
        self._of_peers: Mapping[str, DeploymentOperation] = {
            ASK_ENGINE: engines.answer,
            "report": status.report,
            "local_logs": logs.local_logs,
            LOCAL_PREVIOUS_LOGS: previous.of_this_node,
            **ContentCommands(here).operations,
        }
        self._of_deployments: Mapping[str, DeploymentOperation] = {
            "status": status.status,
            "promises": status.promises,
            "endpoints": status.endpoints,
            "scale": deployments.scale,
            "restart": deployments.restart,
            "release": DataCommands(here).release,
            "remove": secrets.remove,
            "secret": secrets.secret,
            "network": deployments.network,
            "grant": operators.grant,
            "logs": logs.logs,
        }
        ordered = {
            **self._of_deployments,
            "resolve": resolve.ordered,
            "deploy": secrets.update,
            "events": events.of_deployment,
            "previous_logs": previous.of_all,
            "hello": operators.hello,
            "summary": status.summary,
        }
        ordered_of_cluster = {"expel": trust.expel, "rotate": trust.rotate, "admit": trust.admit}
        self._orders = SignedCommands(here, lookup, SignedOperations(ordered, ordered_of_cluster))

    # Requests

    def local(self, number: int, operation: str, arguments: Mapping[str, Any]) -> None:
        """A command of this node's own API; the answer is emitted as ``Reply`` effects."""
        responder = self._local[number] = LocalResponder(self._node.emit, number)
        until_s = self._node.clock.now + INTRODUCTIONS_S
        self._answer(Command(operation, arguments, responder), partial(self._run_once_introduced, until_s))
        self._local = {number: known for number, known in self._local.items() if not known.is_cancelled}

    def remote(self, asker: NodeId, operation: str, arguments: Mapping[str, Any], responder: RemoteResponder) -> None:
        """A request of another node."""
        self._answer(Command(operation, arguments, responder, asker), self._run_for_another)

    def _answer(self, command: Command, run: Callable[[Command], None]) -> None:
        try:
            run(command)
        except CommandError as error:
            command.responder.fail(error)

    def _run_once_introduced(self, until_s: float, command: Command) -> None:
        """Run it as soon as the live nodes have said what they hold, if it is about a deployment of which nobody has.

        A name that another node holds would be deployed anew, without its data. Likewise, an agent that has just
        started would say that nothing is healthy.
        """
        clock, name = self._node.clock, command.deployment
        is_unknown = bool(name) and self._lookup.may_be_held(self._lookup.id_of(name))
        is_early = command.operation in _ABOUT_HEALTH and self._status.is_catching_up()
        if clock.now >= until_s or not (is_unknown or is_early):
            self._run(command)
        elif not command.responder.is_cancelled:
            run = partial(self._run_once_introduced, until_s)
            clock.after(LOOK_AGAIN_S, lambda now: self._answer(command, run))

    def _run(self, command: Command) -> None:
        if command.operation in self._of_socket:
            self._of_socket[command.operation](command)
        elif command.operation == "events" and not command.arguments.get("app"):
            self._events.events(command)
        elif command.operation == "events":
            self._events.of_deployment(command, self._lookup.deployment(command.text("app")))
        elif command.operation in self._of_deployments:
            deployment = self._lookup.deployment(command.text("app"))
            self._of_deployments[command.operation](command, deployment)
        else:
            message = f"there is no operation {command.operation!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "is this agent older?")

    def _run_for_another(self, command: Command) -> None:
        responder = command.responder
        if command.operation == ORDER:
            assert isinstance(responder, RemoteResponder)
            self._orders.carry_out(command.arguments.get("envelope"), responder)
        elif command.operation in self._of_any_node:
            self._of_any_node[command.operation](command)
        elif command.operation in self._of_peers:
            deployment = held_deployment(self._node, command)
            if not is_peer(deployment, command.asker):
                raise self._refused(f"{command.operation} is for the fellow members of a deployment")
            self._of_peers[command.operation](command, deployment)
        else:
            raise self._refused(f"{command.operation!r} is not for other nodes to ask")

    def _refused(self, message: str) -> CommandError:
        self._node.counters["requests_refused"] += 1
        return CommandError(ErrorCode.REFUSED, message)

    def cancel(self, number: int) -> None:
        """Nobody waits for the answer to the local command with that number any more."""
        responder = self._local.pop(number, None)
        if responder is not None:
            self.cancel_responder(responder)

    def cancel_responder(self, responder: Responder) -> None:
        """Nobody listens to ``responder`` any more: stop everything that feeds it."""
        responder.is_cancelled = True
        self._streams.cancel(responder)
        self._logs.cancel(responder)
        self._relays.cancel(responder)
        self._events.cancel(responder)
        self._cluster.cancel(responder)

    # What happened meanwhile

    def logged(self, stream: int, chunk: tuple[str, bytes] | None) -> None:
        self._logs.logged(stream, chunk)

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
        self._cluster.joined()

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        self._cluster.join_failed(address, reason, detail)
