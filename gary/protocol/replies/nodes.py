"""The replies about nodes."""

from typing import Any

VersionReply = dict[str, Any]
NodesReply = dict[str, Any]
UpgradeReply = dict[str, Any]
FinishReply = dict[str, Any]
JoinReply = dict[str, Any]
LeaveReply = dict[str, Any]
LeaveItem = dict[str, Any]
DrainReply = dict[str, Any]
DrainItem = dict[str, Any]
UndrainReply = dict[str, Any]
DrainNodeReply = dict[str, Any]
StayingReply = dict[str, Any]
ShareLossesReply = dict[str, Any]
