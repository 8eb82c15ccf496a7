"""The replies about replication."""

from typing import Any

ReplicationReply = dict[str, Any]
GroupReportsReply = dict[str, Any]
PromoteReply = dict[str, Any]
BeginPromotionReply = dict[str, Any]
SnapshotsReply = dict[str, Any]
RestoreSnapshotReply = dict[str, Any]
RemoveSnapshotReply = dict[str, Any]
BeginSnapshotRestoreReply = dict[str, Any]
DeleteSnapshotReply = dict[str, Any]
SnapshotTicketReply = dict[str, Any]
ExportDataReply = dict[str, Any]
ExportDataItem = dict[str, Any]
ReportLeftDataReply = dict[str, Any]
ExportLeftDataReply = dict[str, Any]
ExportLeftDataItem = dict[str, Any]
EndLeftGroupsReply = dict[str, Any]
