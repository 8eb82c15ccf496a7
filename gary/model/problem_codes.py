"""The kinds of a deployment's problems, and how serious each is. The codes are in JSON output and in metrics."""

from enum import StrEnum
from typing import NamedTuple


class ProblemCode(StrEnum):
    """All codes but those of the faults of hosts, which are the names of ``HostFault``.

    The docstring of each code is its row in ``docs/reference/problems.md``, and its links are relative to that page.
    """

    UNREACHABLE = "unreachable"
    """Container traffic from a host does not reach some other hosts."""
    PORT_CLOSED = "port_closed"
    """Another program or application uses an ingress port, or a route of the host overlaps the port's network."""
    NETWORK_FULL = "network_full"
    """A container or an ingress port needs a subnet, and its network has
    [none left](networks.md#size-of-a-network).
    """
    NO_NETWORK = "no_network"
    """A container [lacks its private network](../operating/networks.md#hosts-without-private-networks)."""
    NO_VIRTUAL_ADDRESS = "no_virtual_address"
    """A network has [no virtual IP left](networks.md#size-of-a-network) for a service, whose name resolves
    to its replicas instead.
    """
    RUN_OVERDUE = "run_overdue"
    """A [scheduled run](../operating/jobs.md#time-limits) takes so long that later runs are skipped."""
    ADDRESS_FAILING = "address_failing"
    """Another machine or application has a [floating address](../operating/floating-addresses.md), its
    [claim command](../operating/floating-addresses.md#claim-commands) fails, or no host can hold it.
    """
    ADDRESS_NOT_HELD = "address_not_held"
    """A floating address has no active node yet, but a host is about to take it."""
    ADDRESS_MISSING = "address_missing"
    """A replica publishes a port on an [address that its host has lost](placement.md#services-that-need-one-host)."""
    SECRET_NOT_APPLIED = "secret_not_applied"
    """The application keeps the old value of an [external secret](../operating/secrets.md#external-secrets), because a
    deploy with the new one would be refused.
    """
    PATH_EMPTY = "path_empty"
    """A replica reads a directory that is [empty on its host](data.md#absolute-paths), while another host has files."""
    LOOPBACK_PORT_MOVED = "loopback_port_moved"
    """A replica with only [loopback ports](placement.md#loopback-ports), or with
    [`host-gateway`](placement.md#programs-on-the-host), has left its host. Its return or `gary accept` ends this.
    """
    NODE_NOT_RESPONDING = "node_not_responding"
    """The node is suspect or down."""
    NODE_TOO_OLD = "node_too_old"
    """A member runs a Gary that is [too old](../operating/upgrading.md#if-versions-are-mixed)."""
    OUT_OF_MEMORY = "out_of_memory"
    """A host that runs a replica has [run out of memory](#overloads) within the last minute."""
    DISK_SATURATED = "disk_saturated"
    """A host that runs a replica has had a [saturated disk](#overloads) within the last minute."""
    CRASH_LOOP = "crash_loop"
    """A replica has [crashed three times](../operating/updates.md#crash-loops), even if it runs at the moment."""
    SERVER_EXITED = "server_exited"
    """A [server has exited with 0](../operating/jobs.md#containers-that-exit), and its restart policy leaves it so."""
    REPLICA_FAILING = "replica_failing"
    """A replica fails, is paused, or was [stopped by hand](../operating/containers.md#stop-a-container-with-docker)."""
    REPLICA_NOT_HEALTHY = "replica_not_healthy"
    """A container with data fails its health check, and [keeps running](placement.md#restarts-and-health-checks)
    because it has not passed it yet.
    """
    REPLICA_UNPLACED = "replica_unplaced"
    """A replica has no node. `gary status` says why the nodes decline it."""
    WAITING_FOR_MEMORY = "waiting_for_memory"
    """A replica is new or has lost its host, and would [exhaust the memory](placement.md#measured-memory) of every
    other one.
    """
    MOVE_WAITING_FOR_MEMORY = "move_waiting_for_memory"
    """A replica stays on its host, as in a drain, because it would [exhaust the memory](placement.md#measured-memory)
    of every other one.
    """
    REPLICAS_NOT_SPREAD = "replicas_not_spread"
    """All replicas of a service run on one host, although another one could run some. `gary rebalance` spreads them."""
    DEPENDS_ON_ZONE = "depends_on_zone"
    """The application would not survive the loss of one [zone](replication.md#zones), although a better spread is
    possible, or there are three zones.
    """
    DATA_NOT_SERVED = "data_not_served"
    """Replicated data is unusable, or its home has no lease."""
    DATA_DISK_FULL = "data_disk_full"
    """The home of replicated data has a [full disk](replication.md#full-disks), so writes may fail."""
    DATA_DAMAGED = "data_damaged"
    """The replicated data that the service runs on has failed a scrub."""
    DATA_MISSING = "data_missing"
    """A volume or directory that had data [is gone](../operating/data.md#when-data-is-missing). The replica waits for
    it.
    """
    DATA_REPLACED = "data_replaced"
    """A replica's volume or directory was [replaced](../operating/data.md#when-data-is-missing). `gary accept` ends
    this.
    """
    DATA_LEFT_BEHIND = "data_left_behind"
    """A replica has started on another host without its anonymous volumes. `gary accept` ends this."""
    DATA_IGNORED = "data_ignored"
    """A directory or files have appeared at a replicated host path, where the service does not see them."""
    DATA_OUTDATED = "data_outdated"
    """A replica does not use the current copy of [another application's data](data.md#data-of-another-application)."""
    DATA_NOT_REPLICATED = "data_not_replicated"
    """The service runs, but its host cannot begin to replicate its data."""
    DATA_UNREACHABLE = "data_unreachable"
    """A replica waits for the host that has its data, or the only data of a stopped service is on a
    host that is down.
    """
    SECOND_INSTANCE = "second_instance"
    """Compose or Swarm runs the service [on the same data](../operating/containers.md#a-second-instance)."""
    SECOND_INSTANCE_SUSPECTED = "second_instance_suspected"
    """Another container has the service's [image, command and data](../operating/containers.md#a-second-instance)."""
    WRITES_OUTSIDE_MOUNTS = "writes_outside_mounts"
    """A replicated container keeps changing [files that no copy has](../operating/data.md#files-outside-the-mounts).
    Gary takes about 30 minutes to find that.
    """
    PROMOTION_NEEDED = "promotion_needed"
    """Replicated data is not served until a host returns, or you run `gary promote`. There is a message only if no
    other node votes, or with `partition: hold`.
    """
    COPY_DAMAGED = "copy_damaged"
    """A copy has failed a scrub, or a damaged disk image was set aside."""
    COPIES_BEHIND = "copies_behind"
    """Even the newest copy is [unusually old](../operating/replication.md#check-the-copies), by default 40 s."""
    COPY_LATE = "copy_late"
    """A copy is missing, or older than `max_data_loss`."""
    COPY_UNREACHABLE = "copy_unreachable"
    """The host of a copy does not respond."""
    COPY_UNPLACED = "copy_unplaced"
    """A copy has had no host for `max_data_loss`, although there are enough nodes."""
    REPLICATION_INCOMPLETE = "replication_incomplete"
    """Something else keeps the data from being as safe as the file asks, such as drained nodes. A cluster that is
    merely too small does not count.
    """
    BACKUP_FAILED = "backup_failed"
    """The last [backup](../operating/backups.md) has failed, or its repository is damaged."""
    BACKUP_OVERDUE = "backup_overdue"
    """A scheduled backup is six hours late."""
    BACKUPS_ELSEWHERE = "backups_elsewhere"
    """A failover has taken the data to a host without the
    [directory of its backups](../operating/backups.md#repositories).
    """
    DRILL_FAILED = "drill_failed"
    """The last [drill](../operating/drills.md) from a copy or from a backup has failed. One that passes ends this."""
    CERTIFICATE_MISSING = "certificate_missing"
    """For three minutes, the proxy has lacked a domain's [certificate](../operating/https.md#fix-a-certificate)."""
    CERTIFICATE_EXPIRING = "certificate_expiring"
    """The proxy has not renewed a domain's certificate."""
    CERTIFICATE_EXPIRED = "certificate_expired"
    """A domain's certificate has expired."""
    NO_PROXY = "no_proxy"
    """A service has a `domain`, but the [proxy](../operating/https.md) is stopped or not deployed."""
    NO_HTTP_PORT = "no_http_port"
    """A service has a `domain`, but neither the file nor its image names a port. Add `port` to `x-gary`."""
    JOB_FAILED = "job_failed"
    """The last [scheduled run](../operating/jobs.md#run-a-job-on-a-schedule) has failed or missed its time."""
    UPDATE_FAILED = "update_failed"
    """An update has failed or was rolled back. This ends with the next deploy."""
    COMMAND_OVERRIDDEN = "command_overridden"
    """A command has reported success, and then lost against a [concurrent one](updates.md#concurrent-commands). This
    ends with the next command that sets the same thing.
    """


REPLICA_CODES = (
    *(ProblemCode.CRASH_LOOP, ProblemCode.SERVER_EXITED, ProblemCode.REPLICA_NOT_HEALTHY),
    *(ProblemCode.REPLICA_FAILING, ProblemCode.REPLICA_UNPLACED),
)
"""The problems that say why one replica is not healthy. Those that say most come first."""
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
    ProblemCode.SERVER_EXITED: ProblemKind(),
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
    ProblemCode.COMMAND_OVERRIDDEN: ProblemKind(degrades=False, is_warning=True, is_logged=True),
}


def kind_of(code: str, *, degrades: bool = True) -> ProblemKind:
    """Return the kind of ``code``. For a code of a later version, ``degrades`` is what its agent has said."""
    return _KINDS.get(code, _FAULT if degrades else ProblemKind(degrades=False, is_warning=True))
