"""The replies about deploy."""

from typing import Any

DeployReply = dict[str, Any]
RemoveReply = dict[str, Any]
ScaleReply = dict[str, Any]
RestartReply = dict[str, Any]
StopReply = dict[str, Any]
StartReply = dict[str, Any]
RollbackReply = dict[str, Any]
HistoryReply = dict[str, Any]
RebalanceReply = dict[str, Any]
RebalanceItem = dict[str, Any]
OfferSlotsReply = dict[str, Any]
SecretReply = dict[str, Any]
CheckAddressesReply = dict[str, Any]
CheckReplicationReply = dict[str, Any]
MeasureDataReply = dict[str, Any]
SearchPathsReply = dict[str, Any]
SearchProjectReply = dict[str, Any]
LayerFilesReply = dict[str, Any]
SearchDataReply = dict[str, Any]
