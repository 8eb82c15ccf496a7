"""Imports and creates each command handler when it is first needed, so that an unused command takes no memory."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.content import ContentCommands
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.nodes import NodeCommands
from gary.core.deployments.deployment import Deployment

if TYPE_CHECKING:
    from gary.core.commands.backups import BackupCommands
    from gary.core.commands.deployments import DeploymentCommands
    from gary.core.commands.doctor.requests import DoctorRequests
    from gary.core.commands.drain import DrainCommands
    from gary.core.commands.events import Events
    from gary.core.commands.history import HistoryCommands
    from gary.core.commands.images.member_engines import MemberEngines
    from gary.core.commands.images.resolve import ResolveCommands
    from gary.core.commands.join import JoinCommands
    from gary.core.commands.leave import LeaveCommands
    from gary.core.commands.logs import Logs
    from gary.core.commands.moves import MoveCommands
    from gary.core.commands.one_offs import OneOffCommands
    from gary.core.commands.operators import OperatorCommands
    from gary.core.commands.previous_logs import PreviousLogs
    from gary.core.commands.rebalance import RebalanceCommands
    from gary.core.commands.relays import Relays
    from gary.core.commands.release_data import DataCommands
    from gary.core.commands.replication.promote import PromoteCommands
    from gary.core.commands.replication.snapshots import SnapshotCommands
    from gary.core.commands.secrets import SecretCommands
    from gary.core.commands.stats import StatsCommands
    from gary.core.commands.status import StatusCommands
    from gary.core.commands.stops import StopCommands
    from gary.core.commands.streams import Streams
    from gary.core.commands.trust import TrustCommands
    from gary.core.commands.upgrade import UpgradeCommands
    from gary.core.commands.volumes import VolumeCommands

ClusterOperation = Callable[[Command], None]
DeploymentOperation = Callable[[Command, Deployment], None]


class Handlers:
    """The command handlers of one node. A property raises ``ImportError`` if its module cannot be loaded."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self.lookup = DeploymentLookup(here)
        # Failover must not wait for an import, and an agent whose files were replaced must still tell its version.
        self.content = ContentCommands(here)
        self.nodes = NodeCommands(here)

    def is_loaded(self, name: str) -> bool:
        """Whether the property ``name`` has been used. If not, its handler has no command in progress."""
        assert name in vars(Handlers)
        return name in vars(self)

    # Families of commands

    @cached_property
    def backups(self) -> BackupCommands:
        from gary.core.commands.backups import BackupCommands

        return BackupCommands(self._node, self.lookup, self.secrets)

    @cached_property
    def data(self) -> DataCommands:
        from gary.core.commands.release_data import DataCommands

        return DataCommands(self._node)

    @cached_property
    def deployments(self) -> DeploymentCommands:
        from gary.core.commands.deployments import DeploymentCommands

        return DeploymentCommands(self._node, self.lookup)

    @cached_property
    def doctor_requests(self) -> DoctorRequests:
        from gary.core.commands.doctor.requests import DoctorRequests

        return DoctorRequests(self._node)

    @cached_property
    def drain(self) -> DrainCommands:
        from gary.core.commands.drain import DrainCommands

        return DrainCommands(self._node)

    @cached_property
    def engines(self) -> MemberEngines:
        from gary.core.commands.images.member_engines import MemberEngines

        return MemberEngines(self._node)

    @cached_property
    def events(self) -> Events:
        from gary.core.commands.events import Events

        return Events(self._node, self.streams)

    @cached_property
    def history(self) -> HistoryCommands:
        from gary.core.commands.history import HistoryCommands

        return HistoryCommands(self._node, self.deployments)

    @cached_property
    def join(self) -> JoinCommands:
        from gary.core.commands.join import JoinCommands

        return JoinCommands(self._node)

    @cached_property
    def leave(self) -> LeaveCommands:
        from gary.core.commands.leave import LeaveCommands

        return LeaveCommands(self._node)

    @cached_property
    def logs(self) -> Logs:
        from gary.core.commands.logs import Logs

        return Logs(self._node, self.streams, self.previous_logs.of_all)

    @cached_property
    def moves(self) -> MoveCommands:
        from gary.core.commands.moves import MoveCommands

        return MoveCommands(self._node)

    @cached_property
    def one_offs(self) -> OneOffCommands:
        from gary.core.commands.one_offs import OneOffCommands

        return OneOffCommands(self._node, self.secrets, self.resolve)

    @cached_property
    def operators(self) -> OperatorCommands:
        from gary.core.commands.operators import OperatorCommands

        return OperatorCommands(self._node)

    @cached_property
    def previous_logs(self) -> PreviousLogs:
        from gary.core.commands.previous_logs import PreviousLogs

        return PreviousLogs(self._node, self.streams)

    @cached_property
    def promote(self) -> PromoteCommands:
        from gary.core.commands.replication.promote import PromoteCommands

        return PromoteCommands(self._node)

    @cached_property
    def rebalance(self) -> RebalanceCommands:
        from gary.core.commands.rebalance import RebalanceCommands

        return RebalanceCommands(self._node)

    @cached_property
    def relays(self) -> Relays:
        from gary.core.commands.relays import Relays

        return Relays(self._node)

    @cached_property
    def resolve(self) -> ResolveCommands:
        from gary.core.commands.images.resolve import ResolveCommands

        return ResolveCommands(self._node, self.lookup, self.engines)

    @cached_property
    def secrets(self) -> SecretCommands:
        from gary.core.commands.secrets import SecretCommands

        return SecretCommands(self._node, self.lookup, self.deployments)

    @cached_property
    def snapshots(self) -> SnapshotCommands:
        from gary.core.commands.replication.snapshots import SnapshotCommands

        return SnapshotCommands(self._node)

    @cached_property
    def stats(self) -> StatsCommands:
        from gary.core.commands.stats import StatsCommands

        return StatsCommands(self._node)

    @cached_property
    def status(self) -> StatusCommands:
        from gary.core.commands.status import StatusCommands

        return StatusCommands(self._node, self.lookup)

    @cached_property
    def stops(self) -> StopCommands:
        from gary.core.commands.stops import StopCommands

        return StopCommands(self.deployments)

    @cached_property
    def streams(self) -> Streams:
        from gary.core.commands.streams import Streams

        return Streams(self._node)

    @cached_property
    def trust(self) -> TrustCommands:
        from gary.core.commands.trust import TrustCommands

        return TrustCommands(self._node)

    @cached_property
    def upgrade(self) -> UpgradeCommands:
        from gary.core.commands.upgrade import UpgradeCommands

        return UpgradeCommands(self._node)

    @cached_property
    def volumes(self) -> VolumeCommands:
        from gary.core.commands.volumes import VolumeCommands

        return VolumeCommands(self._node)

    # Single operations

    @cached_property
    def answer_check(self) -> ClusterOperation:
        from gary.core.commands.deploy_host_check import answer_check

        return partial(answer_check, self._node)

    @cached_property
    def answer_address_check(self) -> ClusterOperation:
        from gary.core.commands.deploy_address_check import answer_check

        return partial(answer_check, self._node)

    @cached_property
    def answer_measurement(self) -> DeploymentOperation:
        from gary.core.commands.deploy_disk_estimate import answer_measurement

        return partial(answer_measurement, self._node)

    @cached_property
    def answer_search(self) -> ClusterOperation:
        from gary.core.commands.mounts.path_search import answer_search

        return partial(answer_search, self._node)

    @cached_property
    def doctor(self) -> ClusterOperation:
        from gary.core.commands.doctor.examination import Examination

        return lambda command: Examination(self._node, command.responder.end).begin()

    @cached_property
    def lock_creation(self) -> ClusterOperation:
        return lambda command: command.responder.end(self._node.backups.lock_creation(dict(command.arguments)))

    @cached_property
    def offer_snapshot(self) -> DeploymentOperation:
        from gary.core.commands.snapshot_tickets import offer_snapshot

        return partial(offer_snapshot, self._node)

    @cached_property
    def offer_to_member(self) -> DeploymentOperation:
        from gary.core.commands.container_streams import offer_to_member

        return partial(offer_to_member, self._node)

    @cached_property
    def placement_facts(self) -> DeploymentOperation:
        from gary.core.commands.placement_facts import placement_facts

        return partial(placement_facts, self._node)

    @cached_property
    def report_groups(self) -> DeploymentOperation:
        from gary.core.commands.replication.survey import report_groups

        return partial(report_groups, self._node)

    @cached_property
    def request_ticket(self) -> DeploymentOperation:
        from gary.core.commands.container_streams import request_ticket

        return partial(request_ticket, self._node)
