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
    ENGINE_NETWORKS_BROKEN = (
        7,
        Condition.NETWORK,
        "the container engine has lost its firewall rules or a bridge",
        "restart the container engine, for example with 'systemctl restart docker', which restarts its containers",
    )
    FORWARDING_BLOCKED = (
        8,
        Condition.NETWORK,
        "the host does not forward container traffic",
        "set net.ipv4.ip_forward to 1, and accept container traffic in the firewall's forward chains",
    )
    ADDRESS_GONE = (
        9,
        Condition.NETWORK,
        "the host no longer has the IP address in the agent's settings",
        "correct or remove the settings bind and advertise, and restart the agent",
    )

    def __init__(self, code: int, condition: Condition, cause: str, fix: str) -> None:
        self.code, self.condition, self.cause, self.fix = code, condition, cause, fix


class Overload(Enum):
    """A resource that a host has recently run out of. Unlike a fault it moves nothing, because the load would follow.

    ``code`` is sent in the list of the faults.
    """

    OUT_OF_MEMORY = (
        64,
        "the host is out of memory",
        "find the largest containers with 'docker stats', and give them a mem_limit, move one away, or add memory",
    )
    MEMORY_FALLING = (66, "the host's free memory is falling fast", "")
    """Only a forecast, which is not reported. It reaches the peers while the host can still send."""
    DISK_SATURATED = (
        65,
        "the disk is saturated",
        "find the busiest containers with 'docker stats', and slow them down; or use a faster disk",
    )

    def __init__(self, code: int, cause: str, fix: str) -> None:
        self.code, self.cause, self.fix = code, cause, fix
