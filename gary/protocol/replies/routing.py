"""The replies about routing."""

from typing import Any

HoldersReply = dict[str, Any]
HelloReply = dict[str, Any]
RelayReply = dict[str, Any]
RelayItem = dict[str, Any]
SignedCommandReply = dict[str, Any]
SignedCommandItem = dict[str, Any]
