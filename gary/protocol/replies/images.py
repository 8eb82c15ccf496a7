"""The replies about images."""

from typing import Any

EarlierImagesReply = dict[str, Any]
ResolveReply = dict[str, Any]
ResolveItem = dict[str, Any]
InspectImagesReply = dict[str, Any]
AskEngineReply = dict[str, Any]
IdentifyImageReply = dict[str, Any]
ContentHoldingsReply = dict[str, Any]
ContentTicketReply = dict[str, Any]
