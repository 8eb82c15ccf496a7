"""Map the modules and classes of released Gary versions to their current names.

To rename something that agents and the driver exchange, add it to the ``Moves`` of the newest release. This covers
older releases too, because the moves of all later releases also apply to them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from simulations.releases.archive import releases

Place = tuple[str, str]
"""The location of a class or function: its module and its name."""


@dataclass(frozen=True)
class Moves:
    """The modules and classes that were renamed between a release and the next version, from old name to new.

    A key of ``modules`` also covers its submodules. The longest matching key is used.
    """

    modules: Mapping[str, str] = field(default_factory=dict)
    classes: Mapping[Place, Place] = field(default_factory=dict)

    def forward(self, place: Place) -> Place:
        return _moved(place, self.modules, self.classes)

    def back(self, place: Place) -> Place:
        modules = {new: old for old, new in self.modules.items()}
        return _moved(place, modules, {new: old for old, new in self.classes.items()})


def _into(old: str, new: str, modules: str) -> dict[str, str]:
    """Return the moves of ``modules`` from the package ``old`` to the package ``new``."""
    return {f"{old}.{module}": f"{new}.{module}" for module in modules.split()}


_D: Final = "gary.core.deployments"
_MOVES_AFTER: Final[Mapping[str, Moves]] = {
    "0.17.0": Moves(
        modules={
            **_into("gary", "gary.model", "errors formats host_faults identity image_pins problem_codes"),
            **_into("gary", "gary.model", "promotion_hints reasons roles"),
            **_into("gary", "gary.protocol", "arguments operations"),
            **_into("gary", "gary.text", "shell_commands"),
            **_into("gary.cluster_socket", "gary.network.cluster_socket", "base"),
            **_into("gary.core", "gary.core.access", "external_secrets key_access trust"),
            **_into("gary.core", "gary.core.containers", "failure_logs orphans"),
            **_into("gary.core", "gary.core.host", "host_checks"),
            **_into("gary.core", "gary.core.networks", "floating"),
            **_into("gary.core", "gary.core.nodes", "advertising agent_restart_grace clones cluster drain_progress"),
            **_into("gary.core", "gary.core.nodes", "losses node_profile reservations"),
            **_into("gary.core", "gary.core.replication", "failover"),
            **_into("gary.core", "gary.core.volumes", "data_uses known_directories moves path_search retained_data"),
            **_into("gary.core.commands", "gary.core.commands.access", "signed_commands"),
            **_into("gary.core.commands", "gary.core.commands.backups", "backup_members backups"),
            **_into("gary.core.commands", "gary.core.commands.containers", "log_selection logs one_off_requests"),
            **_into("gary.core.commands", "gary.core.commands.containers", "one_offs"),
            **_into("gary.core.commands", "gary.core.commands.deploy", "data_choice"),
            **_into("gary.core.commands", "gary.core.commands.nodes", "drain rebalance"),
            **_into("gary.core.commands", "gary.core.commands.status", "stats"),
            **_into("gary.core.commands", "gary.core.commands.volumes", "mounts"),
            **_into("gary.core.deployments", "gary.core.deployments.networks", "https"),
            **_into("gary.core.deployments.data", "gary.core.deployments.backups", "backup_records lineage_records"),
            **_into("gary.core.deployments.data", "gary.core.deployments.drills", "drill_records"),
            **_into("gary.core.deployments.data", "gary.core.deployments.replication", "ignored_directories"),
            **_into("gary.core.deployments.data", "gary.core.deployments.replication", "replicated_groups"),
            **_into("gary.data", "gary.volumes", "base"),
            **_into("gary.data", "gary.volumes.replication", "snapshots"),
            **_into("gossip", "gossip.membership", "antientropy config digest directory dissemination effects inquiry"),
            **_into("gossip", "gossip.membership", "joiner layered_dict local_health member messages outbox probe"),
            **_into("gossip", "gossip.membership", "rate_limit roll round_trips shared_probes suspicion swim view"),
            "gary.core.commands.access": "gary.core.commands.access.lost_access",
            "gary.core.commands.deploy.deploy_groups": "gary.core.commands.deploy.replicated_groups",
            "gary.core.commands.deploy.deploy_replication": "gary.core.commands.deploy.replication_check",
            "gary.core.commands.drill": "gary.core.commands.drills",
            "gary.core.commands.drill_data": "gary.core.commands.drills.data",
            "gary.core.content": "gary.core.images",
            "gary.core.content.replication": "gary.core.images.spare_copies",
            "gary.core.deployments.data": "gary.core.deployments.volumes",
            "gary.core.deployments.health": "gary.core.deployments.status",
            "gary.core.deployments.updates.rollbacks": "gary.core.deployments.updates.automatic_rollback",
            "gary.core.replication.lease": "gary.core.replication.lease_renewal",
            "gary.core.stored": "gary.core.storage",
            "gary.core.volumes": "gary.core.volumes.volume_list",
            "gary.spec.settings": "gary.spec.engine_settings",
            "gossip.membership": "gossip.membership.member_table",
        },
        classes={
            ("gary.core.backups.catalog", "Role"): ("gary.core.backups.catalog", "SnapshotRole"),
            ("gary.core.clones.location", "Location"): ("gary.core.nodes.clones.location", "AgentLocation"),
            ("gary.core.commands.data_choice.reports", "Report"): (
                "gary.core.commands.deploy.data_choice.reports",
                "DataReport",
            ),
            (f"{_D}.data.volume_locations", "Home"): (f"{_D}.volumes.volume_locations", "HomeRecord"),
            (f"{_D}.data.volume_locations", "Move"): (f"{_D}.volumes.volume_locations", "MoveOrder"),
            (f"{_D}.documents.document_sync", "Replication"): (f"{_D}.documents.document_sync", "DocumentSync"),
            (f"{_D}.documents.state", "Role"): (f"{_D}.documents.members", "MemberRole"),
            (f"{_D}.documents.state", "PromiseState"): (f"{_D}.documents.promises", "PromiseState"),
            (f"{_D}.documents.state", "Promise"): (f"{_D}.documents.promises", "Promise"),
            (f"{_D}.documents.state", "TerminalStatus"): (f"{_D}.containers.exit_records", "TerminalStatus"),
            (f"{_D}.documents.state", "Stage"): (f"{_D}.updates.update_records", "UpdateStage"),
            (f"{_D}.documents.state", "UpdateStatus"): (f"{_D}.updates.update_records", "UpdateStatus"),
            (f"{_D}.documents.state", "Rollback"): (f"{_D}.updates.update_records", "Rollback"),
            (f"{_D}.documents.state", "DocumentMember"): (f"{_D}.documents.members", "DocumentMember"),
            (f"{_D}.documents.state", "Grant"): (f"{_D}.documents.members", "Grant"),
            (f"{_D}.scheduling.handover", "Handover"): (f"{_D}.scheduling.handover", "SlotHandovers"),
            ("gary.core.failover.records", "Stage"): ("gary.core.replication.failover.records", "LiveStage"),
            ("gary.core.floating.holder", "Holder"): ("gary.core.networks.floating.holder", "AddressHolder"),
            ("gary.core.io.backup_requests", "Snapshot"): ("gary.core.io.backup_requests", "ResticSnapshot"),
            ("gary.core.replication.home.handover", "Move"): (
                "gary.core.replication.home.handover",
                "RequestedHandover",
            ),
            ("gary.core.replication.operations", "Operation"): ("gary.core.replication.operations", "GroupOperation"),
            ("gary.core.replication.outbox", "Outbox"): ("gary.core.replication.outbox", "GroupOutbox"),
        },
    ),
}


def released(version: str, place: Place) -> Place:
    """Return the module and name that a current class or function had in the release ``version``."""
    for moves in reversed(_moves_since(version)):
        place = moves.back(place)
    return place


def present(version: str, place: Place) -> Place:
    """Return the current module and name of a class from the release ``version``."""
    for moves in _moves_since(version):
        place = moves.forward(place)
    return place


def _moves_since(version: str) -> list[Moves]:
    versions = releases()
    return [_MOVES_AFTER.get(later, Moves()) for later in versions[versions.index(version) :]]


def _moved(place: Place, modules: Mapping[str, str], classes: Mapping[Place, Place]) -> Place:
    if place in classes:
        return classes[place]
    module, name = place
    fitting = [key for key in modules if module == key or module.startswith(f"{key}.")]
    if not fitting:
        return place
    key = max(fitting, key=len)
    return modules[key] + module.removeprefix(key), name
