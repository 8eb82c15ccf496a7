"""The faults that keep a live host from doing its work, and the node condition that each one fails.

Only a fault's code leaves the host. Error texts stay there, because they may name an application (rule 2).
"""

from __future__ import annotations

from enum import Enum, StrEnum


class Condition(StrEnum):
    """A part of a host that must work for the node to keep its promises."""

    ENGINE = "engine"
    STORAGE = "storage"
    NETWORK = "network"


class HostFault(Enum):
    """A cause of a failed condition. ``code`` is sent to peers and must never change. ``fix`` is done on that host."""

    ENGINE_NOT_RESPONDING = (
        1,
        Condition.ENGINE,
        "the container engine is not responding",
        "check the container engine, for example with 'systemctl status docker'",
    )
    CANNOT_START_CONTAINERS = (
        2,
        Condition.ENGINE,
        "the container engine cannot start containers",
        "check the container engine's log, for example with 'journalctl -u docker'",
    )
    STATE_UNWRITABLE = (
        3,
        Condition.STORAGE,
        "the agent cannot write to its disk",
        "free up space or repair the disk",
    )
    DATA_UNWRITABLE = (
        4,
        Condition.STORAGE,
        "the disk of the volumes is not writable",
        "free up space, or check 'dmesg' for disk errors",
    )
    NETWORK_NOT_CONFIGURED = (
        5,
        Condition.NETWORK,
        "the container networks cannot be set up",
        "run 'gary doctor' for the error",
    )
    TUNNEL_BLOCKED = (
        6,
        Condition.NETWORK,
        "container traffic reaches no other host",
        "allow the WireGuard port (by default UDP 51820) in both directions",
    )

    def __init__(self, code: int, condition: Condition, cause: str, fix: str) -> None:
        self.code, self.condition, self.cause, self.fix = code, condition, cause, fix
