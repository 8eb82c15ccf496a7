"""The replies about volumes."""

from typing import Any

VolumesReply = dict[str, Any]
RemoveVolumeReply = dict[str, Any]
ReleaseReply = dict[str, Any]
AcceptReply = dict[str, Any]
AcceptFindingsReply = dict[str, Any]
MovesReply = dict[str, Any]
MoveReply = dict[str, Any]
CancelMoveReply = dict[str, Any]
BeginMoveReply = dict[str, Any]
EndMoveReply = dict[str, Any]
MoveProgressReply = dict[str, Any]
DataCapacityReply = dict[str, Any]
DataTicketReply = dict[str, Any]
