"""The replies about networks."""

from typing import Any

NetworkReply = dict[str, Any]
