"""Format version numbers for the data that Gary sends to other nodes and stores on disk.

One number covers both deployment documents and state directories. Each node announces the newest format that it can
read (``READS``). A node writes in a newer format only if all nodes that need the data can read it.
``docs/internals/formats.md`` describes every format and how it may change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

INTRODUCED_IN: Final[Mapping[int, str]] = {
    1: "0.1",
    2: "0.2",
    3: "0.14",
    4: "0.14",
    5: "0.14",
    6: "0.14",
    7: "0.15",
    8: "0.16",
}
"""Maps each format number to the first release that can read it."""

FIRST: Final = min(INTRODUCED_IN)
"""The format of Gary 0.1, which does not announce a format number."""
READS: Final = max(INTRODUCED_IN)
"""The newest format that this version of Gary can read."""
PINS: Final = 2
"""The first format that supports pinned images, ``pull_policy`` and uploaded files."""
FINAL_EXITS: Final = 2
"""The first format that can record that a container has exited permanently."""
HOMES: Final = 2
"""The first format that records which node has a slot's data."""
HISTORY: Final = 2
"""The first format with a history of generations. Its readers pass on facts that they do not know."""
NETWORKS: Final = 2
"""The first format that supports private networks."""
LATER_PARTS: Final = 2
"""The first format that supports secrets, and the options that were added inside a service's original fields."""
UNKNOWN_KEYS: Final = 2
"""The first format whose readers preserve unknown keys. Only a newer Gary knows which format such keys really need."""
FAILURE_LOGS: Final = 3
"""Nodes that read this format save the output of failed containers."""
PENDING_FORMAT: Final = 3
"""The first format whose number is stored with a pending deploy."""
NEW_DIRECTORIES: Final = 3
"""The first format in which a deploy can create the missing directory of a bind mount."""
BACKUPS: Final = 4
"""The first format that supports backups and restores."""
REPLICATION: Final = 5
"""The first format that supports ``x-gary.replicate``."""
SCHEDULES: Final = 6
"""The first format that supports scheduled jobs, and a time zone for the schedule of backups."""
PROXIES: Final = 6
"""The first format that supports ``x-gary.docker_socket`` and ``x-gary.routing_labels``."""
DATA_SELECTION: Final = 7
"""The first format that supports ``x-gary.include_data`` and ``x-gary.exclude_data``."""
NAMED_GROUPS: Final = 7
"""The first format that supports ``x-gary.group``."""
STORE_SIZE: Final = 7
"""The first format that supports ``x-gary.replicate.size``."""
OFFLINE_FAILOVER: Final = 7
"""The first format that supports ``network_mode: none`` with ``partition: failover``."""
JOB_TIMEOUTS: Final = 7
"""The first format that supports ``x-gary.timeout``."""
FLOATING_ADDRESSES: Final = 7
"""The first format that supports ``x-gary.address`` and ``x-gary.claim``."""
ROLES: Final = 7
"""Nodes that read this format know the roles, the expiry and the revocation of grants."""
VOLUME_LOCATIONS: Final = 7
"""Nodes that read this format keep track of a volume that goes to another service."""
SECRET_TOKENS: Final = 7
"""Nodes that read this format replace the origin of an external secret when a key loses access to it."""
NOTIFICATIONS: Final = 7
"""Nodes that read this format send notifications."""
HOST_FAULTS: Final = 7
"""Nodes that read this format know of the faults of hosts."""
FLUSHES: Final = 7
"""Homes that read this format answer a request for a flush."""
LEAVING_VOTERS: Final = 7
"""Homes that read this format replace a voter whose report has ``is_leaving``."""
REPORT_BATCHES: Final = 7
"""Nodes that read this format know ``GroupReports``."""
RESIGNATIONS: Final = 7
"""Holders that read this format report their faults, and know ``Intent``."""
PATH_PROBES: Final = 7
"""Nodes that read this format answer probes of traffic paths."""
CONFINEMENT: Final = 8
"""The first format that marks the services which hosts must confine. Its readers allow applications their own
directories, and erase removed receivers."""
AUTOMATIC: Final = 3
"""The highest format that every document gets once the cluster has settled on it. A later one needs a spec that uses
it."""


def last_version_without(format: int) -> str:
    """Return the last release that cannot read ``format``, for messages about outdated nodes."""
    return INTRODUCED_IN[min(each for each, since in INTRODUCED_IN.items() if since == INTRODUCED_IN[format]) - 1]
