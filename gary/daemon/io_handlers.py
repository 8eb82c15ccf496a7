"""The table from each IO request of the core to its handler.

A handler is a coroutine function that takes the request, and returns its result or an ``IoFailure``. The table has
names instead of classes and functions, so that the agent imports neither until it uses their feature.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from gary.core.io.base import IoRequest
from gary.daemon.access.connections import HostConnections
from gary.daemon.containers.resources import HostResources
from gary.daemon.data_handlers import HostData
from gary.daemon.images.content import HostContent
from gary.daemon.networks.cluster_sockets import HostSockets
from gary.daemon.networks.private_networks import HostNetworks
from gary.daemon.past.host_past import HostPast
from gary.daemon.uploads.mounts import Files
from gary.daemon.work_threads import work_group
from gary.runtime.base import ContainerRuntime

if TYPE_CHECKING:
    from gary.daemon.backups.saved_files import HostSavedFiles
    from gary.daemon.containers.projects import HostProjects
    from gary.daemon.drills.drill_data import DrillData
    from gary.daemon.networks.served_certificates import ServedCertificates
    from gary.daemon.notifications.delivery import Notifications
    from gary.daemon.volumes.created_data import HostCreatedData
    from gary.daemon.volumes.directory_inspection import DirectoryInspector

HANDLERS: Final[Mapping[str, str]] = {
    # Connections to other nodes
    "SendJoinRequest": "connections.join",
    "CreateCa": "connections.ask_issuer",
    "RotateCa": "connections.ask_issuer",
    "MakeKeys": "connections.ask_issuer",
    "Certify": "connections.ask_issuer",
    "CertifyGuest": "connections.ask_issuer",
    "Examine": "connections.ask_issuer",
    "InstallCredentials": "connections.install_credentials",
    "Dial": "connections.dial",
    "ProbePort": "connections.probe_port",
    # Containers, volumes and resources
    "InspectDisk": "resources.inspect_disk",
    "FindKeptState": "resources.find_kept_state",
    "ListVolumes": "resources.list_volumes",
    "RemoveVolume": "resources.remove_volume",
    "MeasureUsage": "resources.measure_usage",
    "SetOomVictims": "resources.memory.set_victims",
    "MeasureLogs": "resources.measure_logs",
    "FindOutsideWrites": "resources.find_outside_writes",
    "FindDatabases": "resources.find_databases",
    "FreezeContainer": "resources.freeze",
    "StartCanary": "resources.start_canary",
    "SurveyEngine": "projects.survey",
    "FindLayerFiles": "projects.layer_files",
    "InspectData": "projects.inspect_data",
    "AdoptVolumes": "projects.adopt_volumes",
    "StopOthers": "projects.stop_others",
    "RemoveNetworks": "projects.remove_networks",
    # Usage samples and the logs of removed containers
    "ReadUsage": "past.read_usage",
    "FindKeptLogs": "past.find_logs",
    "ReadLogSegment": "past.read_log",
    "DeletePast": "past.delete",
    # Networks
    "ApplyNetwork": "networks.apply",
    "AnswerNames": "networks.answer_names",
    "ReconnectContainer": "networks.reconnect",
    "ProbeTunnel": "networks.probe_tunnel",
    "FindRouteLimits": "networks.find_route_limits",
    "WatchPaths": "networks.watch_paths",
    "FindClients": "networks.find_clients",
    "ListRoutes": "networks.list_routes",
    "ChangeFences": "networks.change_fences",
    "ReleaseAddress": "addresses.release",
    "HoldAddress": "addresses.hold",
    "CheckAddress": "addresses.check",
    "FindOnHost": "needs.find",
    "ServeSockets": "sockets.update",
    "ReadServedCertificates": "served_certificates.read",
    # Images and mounted files
    "InspectImage": "content.inspect_image",
    "IdentifyImage": "content.identify_image",
    "QueryRegistry": "content.query_registry",
    "Pull": "content.pull",
    "Find": "content.find",
    "IssueTicket": "content.issue_ticket",
    "OfferContainer": "content.offer_container",
    "RevokeTickets": "content.revoke_tickets",
    "Fetch": "content.fetch",
    "Keep": "content.keep",
    "CountUnpacked": "files.count_unpacked",
    "GuardFiles": "files.guard",
    "Search": "files.search",
    "SearchShared": "files.search",
    "KeepFiles": "files.keep",
    "ListUpload": "files.list_upload",
    # Data and its copies
    "CheckReplicationHost": "data.check_replication",
    "TryFeatures": "data.try_features",
    "PrepareMounts": "data.prepare_mounts",
    "InspectUpload": "data.inspect_upload",
    "InspectDirectories": "directories.inspect",
    "FindData": "data.find",
    "CountCopied": "data.count_copied",
    "KeepCopies": "data.keep_copies",
    "ListCreatedData": "created_data.find",
    "DeleteCreatedData": "created_data.delete",
    "CheckDataHost": "data.copies.check",
    "OfferData": "data.copies.offer",
    "PrepareCopy": "data.copies.prepare",
    "CopyData": "data.copies.copy",
    "SwitchToCopy": "data.copies.switch",
    # Replicated data
    "ListStores": "data.snapshots.list_stores",
    "OpenStore": "data.snapshots.open_store",
    "CheckStore": "data.snapshots.check_store",
    "WatchStore": "data.snapshots.watch_store",
    "CloseStore": "data.snapshots.close_store",
    "ReleaseStores": "data.snapshots.release_stores",
    "RemoveStore": "data.snapshots.remove_store",
    "TakeSnapshot": "data.snapshots.take",
    "StartFromSnapshot": "data.live.start_from",
    "DeleteSnapshots": "data.snapshots.delete",
    "OfferSnapshot": "data.snapshots.offer",
    "PullSnapshot": "data.snapshots.pull",
    "ScrubSnapshot": "data.snapshots.scrub",
    "DiscardLiveData": "data.live.discard_live",
    "KeepVolumeNames": "data.live.names.keep",
    "ReserveSpace": "data.live.reserve_space",
    "ImportData": "data.live.import_data",
    "ExportData": "data.live.export_data",
    "FindExported": "data.live.find_exported",
    # Backups
    "ListSnapshots": "data.backups.list_snapshots",
    "KeepClientsOut": "data.backups.keep_clients_out",
    "HasRepository": "data.backups.has_repository",
    "CheckRepository": "data.backups.check_repository",
    "SaveData": "data.backups.save_data",
    "SaveDump": "data.backups.save_dump",
    "SaveContent": "data.backups.save_content",
    "SaveManifest": "data.backups.save_manifest",
    "ForgetSnapshots": "data.backups.forget",
    "ReadManifest": "data.backups.read_manifest",
    "RestoreContent": "data.backups.restore_content",
    "RestoreData": "data.backups.restore_data",
    "LoadDump": "data.backups.load_dump",
    "LocateDatabase": "data.backups.locate_database",
    "RunCheck": "data.backups.run_check",
    "MeasureJob": "data.backups.measure_job",
    "EndJob": "data.backups.end_job",
    "OfferSnapshotFiles": "saved_files.of_snapshot",
    "OfferBackupFiles": "saved_files.of_backup",
    # Drills
    "InspectDrillDisk": "drills.inspect",
    "CopyFromSnapshots": "drills.copy",
    "DeleteDrillData": "drills.delete",
    # Notifications
    "CheckUrl": "notifications.check_url",
    "SendMessage": "notifications.send",
    "MeasureDisks": "notifications.measure_disks",
}
"""For the name of each request's class, the path from ``IoHandlers`` to its handler."""


@dataclass(kw_only=True, eq=False, repr=False)
class IoHandlers:
    """The objects that have the handlers. Properties create those of optional features on first use."""

    state_dir: Path
    runtimes: Mapping[str, ContainerRuntime]
    connections: HostConnections
    resources: HostResources
    networks: HostNetworks
    sockets: HostSockets
    content: HostContent
    files: Files
    data: HostData
    past: HostPast

    def handler_of(self, kind: type[IoRequest[Any]]) -> Callable[[Any], Awaitable[object]]:
        handler: Callable[[Any], Awaitable[object]] = attrgetter(HANDLERS[kind.__name__])(self)
        return handler

    async def answer(self, request: IoRequest[Any]) -> object:
        """Execute a request, and return its result or an ``IoFailure`` for ``Agent.answered``."""
        with work_group(type(request).__name__, getattr(request, "deployment", None)):
            return await self.handler_of(type(request))(request)

    @cached_property
    def addresses(self) -> ModuleType:
        from gary.daemon.networks import floating_addresses

        return floating_addresses

    @cached_property
    def needs(self) -> ModuleType:
        from gary.daemon.containers import host_needs

        return host_needs

    @cached_property
    def directories(self) -> DirectoryInspector:
        from gary.daemon.volumes.directory_inspection import DirectoryInspector

        return DirectoryInspector(self.runtimes, self.files, self.data)

    @cached_property
    def created_data(self) -> HostCreatedData:
        from gary.daemon.volumes.created_data import HostCreatedData

        return HostCreatedData(self.runtimes.values(), self.data)

    @cached_property
    def drills(self) -> DrillData:
        from gary.daemon.drills.drill_data import DrillData

        return DrillData(self.data)

    @cached_property
    def saved_files(self) -> HostSavedFiles:
        from gary.daemon.backups.saved_files import HostSavedFiles

        return HostSavedFiles(self.data, self.content)

    @cached_property
    def projects(self) -> HostProjects:
        from gary.daemon.containers.projects import HostProjects

        return HostProjects(self.runtimes.values())

    @cached_property
    def notifications(self) -> Notifications:
        from gary.daemon.notifications.delivery import Notifications

        return Notifications(self.state_dir, self.runtimes)

    @cached_property
    def served_certificates(self) -> ServedCertificates:
        from gary.daemon.networks.served_certificates import ServedCertificates

        return ServedCertificates()
