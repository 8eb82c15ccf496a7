"""The replies about drills."""

from typing import Any

DrillReply = dict[str, Any]
DrillItem = dict[str, Any]
RunCheckReply = dict[str, Any]
MeasureLiveReply = dict[str, Any]
