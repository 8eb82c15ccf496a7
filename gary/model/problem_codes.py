"""The kinds of a deployment's problems, and how serious each is. The codes are in JSON output and in metrics."""

from enum import StrEnum
from typing import NamedTuple


class ProblemCode(StrEnum):
    """All codes but those of the faults of hosts, which are the names of ``HostFault``."""

    UNREACHABLE = "unreachable"
    PORT_CLOSED = "port_closed"
    NETWORK_FULL = "network_full"
    NO_NETWORK = "no_network"
    NO_VIRTUAL_ADDRESS = "no_virtual_address"
    RUN_OVERDUE = "run_overdue"
    ADDRESS_FAILING = "address_failing"
    ADDRESS_NOT_HELD = "address_not_held"
    ADDRESS_MISSING = "address_missing"
    LOOPBACK_PORT_MOVED = "loopback_port_moved"
    NODE_NOT_RESPONDING = "node_not_responding"
    NODE_TOO_OLD = "node_too_old"
    OUT_OF_MEMORY = "out_of_memory"
    DISK_SATURATED = "disk_saturated"
    CRASH_LOOP = "crash_loop"
    REPLICA_FAILING = "replica_failing"
    REPLICA_NOT_HEALTHY = "replica_not_healthy"
    REPLICA_UNPLACED = "replica_unplaced"
    WAITING_FOR_MEMORY = "waiting_for_memory"
    MOVE_WAITING_FOR_MEMORY = "move_waiting_for_memory"
    REPLICAS_NOT_SPREAD = "replicas_not_spread"
    DEPENDS_ON_ZONE = "depends_on_zone"
    DATA_NOT_SERVED = "data_not_served"
    DATA_DISK_FULL = "data_disk_full"
    DATA_DAMAGED = "data_damaged"
    DATA_MISSING = "data_missing"
    DATA_REPLACED = "data_replaced"
    DATA_LEFT_BEHIND = "data_left_behind"
    DATA_IGNORED = "data_ignored"
    DATA_OUTDATED = "data_outdated"
    DATA_NOT_REPLICATED = "data_not_replicated"
    DATA_UNREACHABLE = "data_unreachable"
    SECOND_INSTANCE = "second_instance"
    SECOND_INSTANCE_SUSPECTED = "second_instance_suspected"
    WRITES_OUTSIDE_MOUNTS = "writes_outside_mounts"
    PROMOTION_NEEDED = "promotion_needed"
    COPY_DAMAGED = "copy_damaged"
    COPIES_BEHIND = "copies_behind"
    COPY_LATE = "copy_late"
    COPY_UNREACHABLE = "copy_unreachable"
    COPY_UNPLACED = "copy_unplaced"
    REPLICATION_INCOMPLETE = "replication_incomplete"
    BACKUP_FAILED = "backup_failed"
    BACKUP_OVERDUE = "backup_overdue"
    BACKUPS_ELSEWHERE = "backups_elsewhere"
    DRILL_FAILED = "drill_failed"
    CERTIFICATE_MISSING = "certificate_missing"
    CERTIFICATE_EXPIRING = "certificate_expiring"
    CERTIFICATE_EXPIRED = "certificate_expired"
    NO_PROXY = "no_proxy"
    NO_HTTP_PORT = "no_http_port"
    JOB_FAILED = "job_failed"
    UPDATE_FAILED = "update_failed"


CERTIFICATE_CODES = (ProblemCode.CERTIFICATE_MISSING, ProblemCode.CERTIFICATE_EXPIRING, ProblemCode.CERTIFICATE_EXPIRED)
DOMAIN_CODES = (*CERTIFICATE_CODES, ProblemCode.NO_PROXY, ProblemCode.NO_HTTP_PORT)


class ProblemKind(NamedTuple):
    """How a kind of problem is presented.

    - ``degrades``: it makes the application ``degraded``.
    - ``is_warning``: ``gary doctor`` only warns about it. ``check``: the check that reports it there.
    - ``is_logged``: it has ``problem`` events. The other kinds are logged where they happen, or not at all.
    """

    degrades: bool = True
    is_warning: bool = False
    check: str = "applications"
    is_logged: bool = False


_FAULT = ProblemKind(is_logged=True)
_KINDS: dict[str, ProblemKind] = {
    # Each deploy and each failover passes through these, so they must not fail ``gary doctor``.
    ProblemCode.ADDRESS_NOT_HELD: ProblemKind(is_warning=True),
    ProblemCode.NODE_NOT_RESPONDING: ProblemKind(is_warning=True),
    ProblemCode.REPLICA_FAILING: ProblemKind(is_warning=True),
    ProblemCode.REPLICA_NOT_HEALTHY: ProblemKind(is_warning=True),
    ProblemCode.REPLICA_UNPLACED: ProblemKind(is_warning=True),
    # The service runs on data that is not what the file asks for.
    ProblemCode.DATA_DAMAGED: ProblemKind(check="replication"),
    ProblemCode.DATA_NOT_REPLICATED: ProblemKind(is_warning=True, check="replication"),
    ProblemCode.DATA_MISSING: ProblemKind(check="data", is_logged=True),
    ProblemCode.DATA_OUTDATED: ProblemKind(check="data", is_logged=True),
    # Only the operator knows whether the former data mattered, and says so with ``gary accept``.
    ProblemCode.DATA_REPLACED: ProblemKind(degrades=False, is_warning=True, check="data"),
    ProblemCode.DATA_LEFT_BEHIND: ProblemKind(degrades=False, is_warning=True, check="data"),
    ProblemCode.DATA_IGNORED: ProblemKind(degrades=False, is_warning=True, check="data", is_logged=True),
    # These say what an operator can do about a replica that has one of the problems above.
    ProblemCode.DATA_UNREACHABLE: ProblemKind(degrades=False, is_warning=True, check="data"),
    ProblemCode.PROMOTION_NEEDED: ProblemKind(degrades=False, is_warning=True, check="replication"),
    # Two servers can destroy the data. Without the labels of Compose, it is only a guess that both are servers.
    ProblemCode.SECOND_INSTANCE: ProblemKind(check="data", is_logged=True),
    ProblemCode.SECOND_INSTANCE_SUSPECTED: ProblemKind(degrades=False, is_warning=True, check="data", is_logged=True),
    # These name the likely cause of other problems. The application may not have noticed them.
    ProblemCode.OUT_OF_MEMORY: ProblemKind(degrades=False, is_warning=True),
    ProblemCode.DISK_SATURATED: ProblemKind(degrades=False, is_warning=True),
    # It is only a guess that a program on the former host uses the port.
    ProblemCode.LOOPBACK_PORT_MOVED: ProblemKind(degrades=False, is_warning=True, is_logged=True),
    # It is only a guess that those files matter.
    ProblemCode.WRITES_OUTSIDE_MOUNTS: ProblemKind(degrades=False, is_warning=True, check="data", is_logged=True),
    # Clients are served, but the loss of a host would cost more than the file allows.
    ProblemCode.COPY_DAMAGED: ProblemKind(degrades=False, check="replication"),
    ProblemCode.COPY_LATE: ProblemKind(degrades=False, check="replication"),
    ProblemCode.BACKUP_FAILED: ProblemKind(degrades=False, check="backups"),
    ProblemCode.BACKUP_OVERDUE: ProblemKind(degrades=False, check="backups"),
    ProblemCode.BACKUPS_ELSEWHERE: ProblemKind(degrades=False, check="backups", is_logged=True),
    # The data may be fine: a drill also fails if a service needs an outside server.
    ProblemCode.DRILL_FAILED: ProblemKind(degrades=False, is_warning=True),
    # The loss would still be within what the file allows.
    ProblemCode.COPIES_BEHIND: ProblemKind(degrades=False, is_warning=True, check="replication"),
    # A small cluster, or one with a host under maintenance, has these for good reasons.
    ProblemCode.COPY_UNREACHABLE: ProblemKind(degrades=False, is_warning=True, check="replication"),
    ProblemCode.COPY_UNPLACED: ProblemKind(degrades=False, is_warning=True, check="replication"),
    ProblemCode.REPLICATION_INCOMPLETE: ProblemKind(degrades=False, is_warning=True, check="replication"),
    ProblemCode.DEPENDS_ON_ZONE: ProblemKind(degrades=False, is_warning=True),
    ProblemCode.REPLICAS_NOT_SPREAD: ProblemKind(degrades=False, is_warning=True),
    # The service's name resolves to its replicas meanwhile.
    ProblemCode.NO_VIRTUAL_ADDRESS: ProblemKind(degrades=False, is_warning=True),
    # The replica stays on its host meanwhile.
    ProblemCode.MOVE_WAITING_FOR_MEMORY: ProblemKind(degrades=False, is_warning=True),
    # No deploy can fix these, and one may have to succeed before the DNS records are changed.
    **dict.fromkeys(CERTIFICATE_CODES, ProblemKind(degrades=False, check="https", is_logged=True)),
    # Another proxy may serve the domain, and Gary cannot see that.
    ProblemCode.NO_PROXY: ProblemKind(degrades=False, is_warning=True, check="https", is_logged=True),
    ProblemCode.NO_HTTP_PORT: ProblemKind(degrades=False, is_warning=True, check="https", is_logged=True),
    # These last until the next run or deploy, which must not wait for them to end.
    ProblemCode.JOB_FAILED: ProblemKind(degrades=False, is_warning=True),
    ProblemCode.UPDATE_FAILED: ProblemKind(degrades=False, is_warning=True),
}


def kind_of(code: str, *, degrades: bool = True) -> ProblemKind:
    """Return the kind of ``code``. For a code of a later version, ``degrades`` is what its agent has said."""
    return _KINDS.get(code, _FAULT if degrades else ProblemKind(degrades=False, is_warning=True))
