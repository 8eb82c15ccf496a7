"""The replies about notifications."""

from typing import Any

AddReceiverReply = dict[str, Any]
ReceiversReply = dict[str, Any]
RemoveReceiverReply = dict[str, Any]
TestReceiversReply = dict[str, Any]
ShareNoticesReply = dict[str, Any]
