"""The immutable data classes that make up a spec. They validate nothing; ``gary.spec.codec`` does."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.model.image_pins import Pin
from gary.spec.backups import Backup, BackupMethod, Restore
from gary.spec.derived import Derivable, derived
from gary.spec.files import File, Payload
from gary.spec.limits import RESILIENCE_DEFAULT
from gary.spec.replication import Replicate
from gary.spec.schedules import UTC_ZONE, TimeZone

if TYPE_CHECKING:
    from gary.spec.drills import Drill

Unread = tuple[tuple[str, bytes], ...]
"""Entries from a newer Gary version that this version cannot read, as sorted pairs of key and packed value.

If a field's entry is among them, the field has its default, which may differ from the intended value.
"""
SettingValue = bool | int | str | tuple[tuple[str, str | int], ...]


class SpecError(Exception):
    """Raised for an invalid spec. ``path`` is the key (``services.web.replicas``), or empty for the whole spec."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"{path}: {reason}" if path else reason)
        self.path = path
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Fault:
    """A conflict between the settings of a spec. ``keys`` is the path of the offending key in the Compose file."""

    keys: tuple[str, ...]
    reason: str
    hint: str


class RuntimeName(StrEnum):
    """The runtime that runs a service: Docker containers, plain host processes, or either."""

    DOCKER = "docker"
    PROCESS = "process"
    ANY = "any"


class Mode(StrEnum):
    """The deploy mode: a fixed number of replicas, or one replica on each node that satisfies the constraints."""

    REPLICATED = "replicated"
    GLOBAL = "global"


class Partition(StrEnum):
    """The policy for replicas on an unreachable node.

    ``HEAL`` replaces them elsewhere, and ``HOLD`` waits for the node. ``FAILOVER`` starts them from a copy of their
    replicated data once the node is fenced.
    """

    HEAL = "heal"
    HOLD = "hold"
    FAILOVER = "failover"


@dataclass(frozen=True, slots=True)
class Port:
    """A container port and its host mapping.

    If ``host`` is None, the engine chooses a host port, from ``host_range`` (``9090-9095``) if that is set.
    """

    container: int
    protocol: str = "tcp"
    host: int | None = None
    host_ip: str = ""
    host_range: str = ""


class EndpointMode(StrEnum):
    """What a service name resolves to: a fixed virtual IP address, or the addresses of its healthy replicas."""

    VIP = "vip"
    DNSRR = "dnsrr"


@dataclass(frozen=True, slots=True)
class Alias:
    """An additional DNS name of a service in one network, or in all of its networks if ``network`` is empty."""

    name: str
    network: str = ""


class MountType(StrEnum):
    """The type of a mount: a host path, an engine volume, or memory."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"


@dataclass(frozen=True, slots=True)
class Mount:
    """A bind mount, volume or tmpfs of a service.

    - ``source``: the absolute host path of a bind mount, or the Compose name of a volume. It is empty for an anonymous
      volume or a tmpfs.
    - ``external_name``: the volume's explicit name in the engine. Without a ``source``, the volume is external: Gary
      does not create it, and it must exist.
    - ``size_bytes``: the size of a tmpfs; 0 means no limit.
    - ``flags``: for a bind mount, its propagation, ``z``, ``Z``, ``create_host_path`` and ``recursive=HOW``; for a
      volume, ``nocopy``; for a tmpfs, its options.
    - ``subpath``: the part of a volume to mount.
    - ``driver``, ``options``, ``labels``: used to create the volume.
    - ``beside``: for a relative bind mount, its path from the project directory, such as ``conf/nginx.conf``,
      ``../shared`` or ``.``.
    - ``payload``: a tar archive of the files, directories and symbolic links at that path. The first entry, a file or
      directory, is named ``.``. The others are named ``a``, ``a/b``, parents first. For a writable mount, this is the
      initial contents on the replica's home node.
    - ``imprint``: the content hash of the user's copy of a writable path.
    - ``database_files``: for each database in that copy, the relative path of a file by which it is known.
    - ``modes``: a hash of the names and modes in that copy, which its content hash leaves out. Empty if unknown.
    - ``replaces``: the content hashes of earlier versions of a writable path, which this version replaces.
    - ``in_place``: the content hash of this version, if a host had it before the deploy. A rollback then keeps it.
    - ``original_at``: the node on which the deploy ran, if the path there is the user's own copy.

    A mount that reads a part of a writable path has its last four fields too, so that each edit replaces the container.
    """

    type: MountType
    source: str
    target: str
    read_only: bool = False
    external_name: str = ""
    size_bytes: int = 0
    flags: tuple[str, ...] = ()
    subpath: str = ""
    driver: str = ""
    options: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    beside: str = ""
    payload: Payload | None = None
    imprint: str = field(default="", repr=False)
    database_files: tuple[str, ...] = field(default=(), repr=False)
    modes: str = field(default="", repr=False)
    replaces: tuple[str, ...] = field(default=(), repr=False)
    in_place: str = field(default="", repr=False)
    original_at: str = field(default="", repr=False)

    def with_edit_of(self, other: Mount) -> Mount:
        """Return this mount with the fields that describe the last edit of ``other``."""
        return replace(
            self, modes=other.modes, replaces=other.replaces, in_place=other.in_place, original_at=other.original_at
        )

    def of_the_host(self) -> Mount:
        """Return this mount as a plain host mount, without its relative path, uploaded files and content hashes."""
        plain = replace(self, beside="", payload=None, imprint="", database_files=())
        return replace(plain, modes="", replaces=(), in_place="", original_at="")

    @property
    def is_external(self) -> bool:
        return self.type is MountType.VOLUME and not self.source and self.external_name != ""


@dataclass(frozen=True, slots=True)
class Healthcheck:
    """A container health check. ``test`` is in the engine's form: ``("CMD", …)``, ``("CMD-SHELL", line)`` or
    ``("NONE",)``.
    """

    test: tuple[str, ...] = ()
    interval_s: float = 30.0
    timeout_s: float = 30.0
    retries: int = 3
    start_period_s: float = 0.0
    start_interval_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Ulimit:
    """A process resource limit, such as ``nofile``. -1 means unlimited."""

    name: str
    soft: int
    hard: int


@dataclass(frozen=True, slots=True)
class Device:
    """A host device and its path in the container. ``permissions`` combines ``r`` (read), ``w`` (write) and ``m``
    (mknod).
    """

    source: str
    target: str
    permissions: str = "rwm"


@dataclass(frozen=True, slots=True)
class DeviceRequest:
    """A request for devices such as GPUs: those with ``ids``, or else any ``count`` of them.

    A count of -1 means all.
    """

    driver: str = ""
    count: int = 0
    ids: tuple[str, ...] = ()
    capabilities: tuple[str, ...] = ()
    options: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class Hook:
    """A ``post_start`` or ``pre_stop`` command, which runs inside the container alongside its main process."""

    command: tuple[str, ...]
    user: str = ""
    privileged: bool = False
    working_dir: str = ""
    environment: tuple[tuple[str, str], ...] = ()


class PullPolicy(StrEnum):
    """When to pull the image for a new container.

    ``UNSAID`` means that no policy is set, and behaves like ``MISSING``.
    """

    UNSAID = "unsaid"
    MISSING = "missing"
    NEVER = "never"
    ALWAYS = "always"


class Order(StrEnum):
    """Whether an update stops the old container before it starts the new one."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class FailureAction(StrEnum):
    """The action to take when a rolling update fails."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


@dataclass(frozen=True, slots=True)
class Update:
    """The settings of a rolling update or rollback.

    - ``delay_s``: the wait between groups of replicas.
    - ``monitor_s``: how long each new container is monitored for failure; None for the default.
    - ``failure_ratio_max``: the fraction of containers that may fail before the update fails.
    """

    order: Order = Order.STOP_FIRST
    delay_s: float = 0.0
    monitor_s: float | None = None
    failure_action: FailureAction = FailureAction.PAUSE
    failure_ratio_max: float = 0.0


class RestartCondition(StrEnum):
    """When to restart a container that has exited: never, after a failure, or always."""

    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


@dataclass(frozen=True, slots=True)
class RestartPolicy:
    """The policy for restarting a container that has exited.

    - ``delay_s``: the first delay. It doubles with each consecutive failure.
    - ``attempts_max``: the maximum number of restarts; 0 means no limit.
    - ``window_s``: the attempt count is reset once a container has run without failure for this long. 0 means never, as
      in Docker and Swarm.
    """

    condition: RestartCondition = RestartCondition.ANY
    delay_s: float = 1.0
    attempts_max: int = 0
    window_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Resources:
    """CPU, memory and process limits and reservations. 0 means not set.

    ``limit_*`` restrict the container. ``reserve_*`` are used to choose a node with enough free capacity.
    """

    limit_cpus: float = 0.0
    limit_memory_bytes: int = 0
    limit_pids: int = 0
    reserve_cpus: float = 0.0
    reserve_memory_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Constraint:
    """A placement constraint. ``attribute`` matches ``limits.CONSTRAINT_ATTRIBUTE``; ``equal`` is False for ``!=``."""

    attribute: str
    equal: bool
    value: str


class Condition(StrEnum):
    """The state that a ``depends_on`` service must reach before the dependent service starts."""

    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


@dataclass(frozen=True, slots=True)
class Dependency:
    """One ``depends_on`` entry. If ``required`` is False, do not wait for a service that fails or is on hold."""

    service: str
    condition: Condition = Condition.STARTED
    required: bool = True


@dataclass(frozen=True, slots=True)
class Stopped:
    """The mode and the replica count with which a stopped service starts again."""

    mode: Mode = Mode.REPLICATED
    replicas: int = 1


@dataclass(frozen=True, slots=True)
class DataDefaults:
    """The settings that a service gets if the agent finds that it has data. Without ``replicate``, it is not copied."""

    replicate: Replicate | None = None
    partition: Partition = Partition.HEAL


@dataclass(frozen=True, slots=True)
class Service(Derivable):
    """One service of an application. Lists are sorted, unless their order matters (command, mounts).

    - ``command``, ``entrypoint``: None keeps the image's value. ``()`` clears an entrypoint, but engines keep the
      image's command unless an entrypoint is set.
    - ``replicas``: ignored if ``mode`` is global.
    - ``replicas_per_node_max``: 0 means no limit.
    - ``update_parallelism``: 0 updates all replicas at once.
    - ``networks``: the private networks to join. Empty means the application's default network.
    - ``aliases``: additional DNS names of this service.
    - ``links``: this service's own names for other services, as (name, service) pairs.
    - ``ingress``: ports on which every member of the deployment listens and forwards to the replicas' ``container``
      port.
    - ``entries``: constraints that select the nodes, members or not, that listen on the ingress ports instead.
    - ``addresses``: the service's fixed IP addresses, as (network, address) pairs.
    - ``ipv6_addresses``: like ``addresses``, but each is on the container itself, and reachable only on its host.
    - ``unnamed_in``: the networks in which the service's name does not resolve to it.
    - ``network_of``: the service whose network namespace the containers share. ``network_mode`` is then ``none``.
    - ``extra_hosts``: ``name:address`` strings, as engines expect them.
    - ``dns``: DNS servers for names that Gary does not resolve.
    - ``log_driver``, ``engine_runtime``, ``pid_mode``, ``ipc_mode``: passed to the engine; empty means its default.
      The last two may be ``service:NAME``.
    - ``replaced_with``: the fingerprints and editions of the services whose updates also replace these containers.
    - ``service_labels``: labels of the service, which are not set on its containers.
    - ``shm_size_bytes``: the size of ``/dev/shm``; 0 means the engine's default.
    - ``share_data``: all replicas use the same volumes, so they run on one node.
    - ``same_everywhere``: mount sources that have the same contents on every node, such as network storage.
    - ``rollback``: the rollback settings, or None if not set.
    - ``is_job``: the containers run to completion.
    - ``platform``: for example ``linux/arm64``.
    - ``spread``: node attributes over whose values the replicas are spread.
    - ``settings``: the sorted engine pass-through keys of ``gary.spec.engine_settings``.
    - ``hostname``: may contain the templates of ``gary.spec.templates``.
    - ``pin``: the exact image that ``image`` resolved to at deploy time.
    - ``edition``: represents that image in the fingerprint if the containers are older than the pin. It is the identity
      of an earlier pin of the same image, or ``UNPINNED``. Without a pin, that lets the members pin what they run.
    - ``files``: the secrets and configs, sorted by target.
    - ``replicate``: how the data that the service writes is copied to other hosts, or None if it is not.
    - ``group``: replicated services with the same ``group_name`` have one home and one snapshot. A deploy fills it in.
    - ``schedule``: a cron expression in ``timezone``. If it is set, the containers run only at those times.
    - ``timeout_s``: how long the container of a job may run, or 0 for no limit.
    - ``floating_addresses``: the IP addresses or DNS names that one serving node holds for the service's clients.
    - ``address_claim``: the service whose command directs them to a node. Empty on a LAN, where ARP or NDP does.
    - ``docker_socket``: the path in the container of a socket that lists the containers in the service's networks.
    - ``routing_labels``: further prefixes of the labels that such sockets show for this service.
    - ``include_data``, ``exclude_data``: the targets of mounts that do, or do not, hold the service's data, whatever
      their source suggests. Targets stay the same when a deploy relocates a relative bind mount.
    - ``code``: the targets of the writable relative bind mounts that get the user's edits even after a write.
    - ``is_confined``: a key with the role ``deploy`` chose the mounts or ports, so every host treats the service as if
      it declined all host access. ``approved_volumes`` are exempt, because an admin has deployed them.
    - ``is_isolated``: it is part of a drill or a duplicate, and must reach nothing else; see ``gary.spec.isolation``.
    - ``stopped``: set by ``gary stop``, which also sets ``replicas`` to 0.
    - ``restart_mark``: a new value restarts the containers that exist.
    - ``start_clock``: the clock of the last generation whose stops by hand ``gary start`` has ended, or -1.
    - ``is_unless_stopped``: the file says ``restart: unless-stopped``.
    - ``is_heal_explicit``: the file says ``partition: heal`` for a service that has at most anonymous volumes.
    - ``is_at_most_once``: the file says ``partition: hold`` for this scheduled job, so none of its runs is repeated. A
      job with data gets ``hold`` by default too, but must not lose a run to a reboot or a backup.
    - ``is_only_scheduled``: ``gary run`` refuses it, because it is a job with ``manual: false``.
    - ``colocate``: False removes the service's optional ties.
    - ``local_sites``: the sites, and a socket proxy, that this reverse proxy finds through the engine of its own host.

    The agent takes these fields out of a request before it stores the spec:

    - ``data_defaults``: the top-level ``x-gary.replicate``, for a service whose Compose keys show no data.
    - ``hostnames``: pairs of a replica's index and the hostname under which its data was written.
    - ``is_done``: the results of this job are in the restored data, so it does not run again.
    """

    name: str
    image: str = ""
    runtime: RuntimeName = RuntimeName.DOCKER
    command: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    environment: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    ports: tuple[Port, ...] = ()
    expose: tuple[Port, ...] = ()
    mounts: tuple[Mount, ...] = ()
    network_mode: str = "bridge"
    user: str = ""
    working_dir: str = ""
    healthcheck: Healthcheck | None = None
    restart: RestartPolicy = RestartPolicy()
    stop_grace_period_s: float = 10.0
    stop_signal: str = ""
    init: bool = False
    read_only: bool = False
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    resources: Resources = Resources()
    mode: Mode = Mode.REPLICATED
    replicas: int = 1
    constraints: tuple[Constraint, ...] = ()
    replicas_per_node_max: int = 0
    update_parallelism: int = 1
    partition: Partition = Partition.HEAL
    shm_size_bytes: int = 0
    share_data: bool = False
    same_everywhere: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    aliases: tuple[Alias, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    endpoint_mode: EndpointMode = EndpointMode.VIP
    ingress: tuple[Port, ...] = ()
    entries: tuple[Constraint, ...] = ()
    addresses: tuple[tuple[str, str], ...] = ()
    network_of: str = ""
    hostname: str = ""
    domainname: str = ""
    extra_hosts: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    log_driver: str = ""
    log_options: tuple[tuple[str, str], ...] = ()
    service_labels: tuple[tuple[str, str], ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    security_opt: tuple[str, ...] = ()
    sysctls: tuple[tuple[str, str], ...] = ()
    devices: tuple[Device, ...] = ()
    group_add: tuple[str, ...] = ()
    privileged: bool = False
    tty: bool = False
    stdin_open: bool = False
    engine_runtime: str = ""
    pid_mode: str = ""
    ipc_mode: str = ""
    depends_on: tuple[Dependency, ...] = ()
    replaced_with: tuple[str, ...] = ()
    update: Update = Update()
    rollback: Update | None = None
    rollback_parallelism: int = 1
    is_job: bool = False
    platform: str = ""
    spread: tuple[str, ...] = ()
    device_requests: tuple[DeviceRequest, ...] = ()
    device_cgroup_rules: tuple[str, ...] = ()
    uts_mode: str = ""
    userns_mode: str = ""
    cgroup_mode: str = ""
    settings: tuple[tuple[str, SettingValue], ...] = ()
    mac_address: str = ""
    pull_policy: PullPolicy = PullPolicy.UNSAID
    healthcheck_defaults: tuple[str, ...] = ()
    """The fields of the health check that have their defaults, and are exceptions to this rule: with a test, a default
    overrides the image's value, and without one it does not.
    """
    post_start: tuple[Hook, ...] = ()
    pre_stop: tuple[Hook, ...] = ()
    pin: Pin | None = None
    edition: str = ""
    files: tuple[File, ...] = ()
    unread: Unread = ()
    backup: BackupMethod = field(default_factory=BackupMethod)
    replicate: Replicate | None = None
    schedule: str = ""
    timezone: TimeZone = UTC_ZONE
    docker_socket: str = ""
    routing_labels: tuple[str, ...] = ()
    include_data: tuple[str, ...] = ()
    exclude_data: tuple[str, ...] = ()
    timeout_s: float = 0.0
    floating_addresses: tuple[str, ...] = ()
    address_claim: str = ""
    group: str = ""
    is_confined: bool = False
    approved_volumes: tuple[str, ...] = ()
    code: tuple[str, ...] = ()
    is_isolated: bool = False
    stopped: Stopped | None = None
    restart_mark: str = ""
    start_clock: int = -1
    is_unless_stopped: bool = False
    is_heal_explicit: bool = False
    is_at_most_once: bool = False
    colocate: bool = True
    local_sites: tuple[str, ...] = ()
    data_defaults: DataDefaults | None = None
    hostnames: tuple[tuple[str, str], ...] = ()
    is_done: bool = False
    is_only_scheduled: bool = False
    ipv6_addresses: tuple[tuple[str, str], ...] = ()
    unnamed_in: tuple[str, ...] = ()

    @property
    def shared_namespaces(self) -> dict[str, str]:
        """The service whose namespace the containers join, by the Compose key that says so."""
        modes = ("pid", self.pid_mode), ("ipc", self.ipc_mode)
        found = {key: mode.removeprefix("service:") for key, mode in modes if mode.startswith("service:")}
        return {"network_mode": self.network_of} | found if self.network_of else found

    @property
    def namespace_owner(self) -> str:
        """The one service in ``shared_namespaces``, of which this one is a sidecar. Empty if there is none."""
        if self.network_of or not (self.pid_mode or self.ipc_mode):
            return self.network_of
        return next(iter(self.shared_namespaces.values()), "")

    @property
    def may_configure_network(self) -> bool:
        """Whether the container can change its own addresses and routes."""
        return self.privileged or (bool({"NET_ADMIN", "ALL"} & {*self.cap_add}) and "NET_ADMIN" not in self.cap_drop)

    @property
    def fixed_ports(self) -> tuple[Port, ...]:
        """Return the ports with a fixed host port. A node can run only one replica of a service that has any."""
        return tuple(port for port in self.ports if port.host is not None)


@dataclass(frozen=True, slots=True)
class Network:
    """A private network that spans nodes.

    - ``internal``: the network has no access to the outside.
    - ``external_name``: the name of a network that several applications share. It is not created just for this one.
    - ``key``: a secret with which this application's nodes prove that they may use the shared network. It is not shown
      to users.
    - ``subnet``: the address range, such as ``172.20.0.0/24``. If it is empty, Gary chooses one.
    - ``ipv6``: whether its containers also get IPv6 addresses. None leaves that to each host's engine.
    - ``ipv6_subnet``: the range of those addresses. It is set only if a service has a fixed one.
    """

    name: str
    internal: bool = False
    external_name: str = ""
    key: str = ""
    subnet: str = ""
    ipv6: bool | None = None
    ipv6_subnet: str = ""


@dataclass(frozen=True, slots=True)
class NewDirectory:
    """An absolute bind mount ``path`` that did not exist on any known host at deploy time.

    ``may_create`` is true if every host that may run the services reported that the path is missing. ``nodes`` lists
    those hosts if one of the services is global. The client lists the paths that Compose would create, and the agent
    fills in the other fields.
    """

    path: str
    may_create: bool = False
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Spec(Derivable):
    """The desired state of one application, or of a shared network (only ``networks``) or external secret (``value``).

    - ``services``: sorted by name.
    - ``resilience``: how many live nodes should store the deployment's document.
    - ``networks``: the networks with non-default settings, sorted by name. Other networks that services list use the
      defaults.
    - ``value``: the value of an external secret; see ``gary.spec.external``.
    - ``restore``: set by ``gary restore``, and dropped by the first deploy after it has finished.
    - ``copy_of``: the original of a duplicate. It stays when a deploy has ended the isolation.
    - ``drill``: set by the agent in every spec of a drill's instance.
    """

    name: str
    services: tuple[Service, ...]
    resilience: int = RESILIENCE_DEFAULT
    networks: tuple[Network, ...] = ()
    value: Payload | None = None
    unread: Unread = ()
    new_directories: tuple[NewDirectory, ...] = ()
    backup: Backup | None = None
    restore: Restore | None = None
    copy_of: str = ""
    drill: Drill | None = None

    @property
    def is_network(self) -> bool:
        """Whether this spec describes a network that applications share, instead of an application."""
        return not self.services and bool(self.networks)

    def service(self, name: str) -> Service | None:
        """Return the service called ``name``, or None if there is none."""
        return _services_by_name(self).get(name)

    def shared(self, network: str) -> Network | None:
        """Return the settings of the network called ``network`` if it is shared with other applications, and None
        otherwise.
        """
        return next((entry for entry in self.networks if entry.name == network and entry.external_name), None)


@derived
def _services_by_name(spec: Spec) -> dict[str, Service]:
    return {service.name: service for service in reversed(spec.services)}
