"""The replies about access."""

from typing import Any

TrustReply = dict[str, Any]
InviteReply = dict[str, Any]
InvitationsReply = dict[str, Any]
RevokeReply = dict[str, Any]
PlanExpulsionReply = dict[str, Any]
ExpelReply = dict[str, Any]
RotateReply = dict[str, Any]
ExportCaReply = dict[str, Any]
ImportCaReply = dict[str, Any]
AdmitReply = dict[str, Any]
GrantReply = dict[str, Any]
GrantRoleReply = dict[str, Any]
GrantClusterReply = dict[str, Any]
RevokeKeyReply = dict[str, Any]
CheckGrantReply = dict[str, Any]
