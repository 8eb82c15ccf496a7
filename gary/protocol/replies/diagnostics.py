"""The replies about diagnostics."""

from typing import Any

DoctorReply = dict[str, Any]
ClockReply = dict[str, Any]
DialBackReply = dict[str, Any]
StatsReply = dict[str, Any]
HostStatsReply = dict[str, Any]
LocalStatsReply = dict[str, Any]
LocalHostStatsReply = dict[str, Any]
EventsReply = dict[str, Any]
EventsItem = dict[str, Any]
LocalEventsReply = dict[str, Any]
LocalEventsItem = dict[str, Any]
