"""The values that a spec is made of. Immutable and plain; nothing is checked here (``gary.spec.codec`` does)."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import StrEnum

from gary.spec.files import File, Payload
from gary.spec.limits import RESILIENCE_DEFAULT
from gary.spec.pins import Pin

Unread = tuple[tuple[str, bytes], ...]
"""Entries that this Gary cannot read, because a later one wrote them: sorted pairs of key and packed value.

A field whose entry is among them has its default, which says nothing of what was meant.
"""
SettingValue = bool | int | str | tuple[tuple[str, str | int], ...]


class SpecError(Exception):
    """A spec that cannot be: ``path`` says where (``services.web.replicas``; empty: the whole), ``reason`` why."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"{path}: {reason}" if path else reason)
        self.path = path
        self.reason = reason


class RuntimeName(StrEnum):
    """What a service runs on."""

    DOCKER = "docker"
    PROCESS = "process"
    ANY = "any"


class Mode(StrEnum):
    """A number of replicas anywhere, or one on each node that satisfies the constraints."""

    REPLICATED = "replicated"
    GLOBAL = "global"


class Partition(StrEnum):
    """What the others do about the slots of a node they cannot see: replace them, or keep them reserved."""

    HEAL = "heal"
    HOLD = "hold"


@dataclass(frozen=True, slots=True)
class Port:
    """``host`` None: the engine chooses a port, from ``host_range`` (``9090-9095``) if there is one."""

    container: int
    protocol: str = "tcp"
    host: int | None = None
    host_ip: str = ""
    host_range: str = ""


class EndpointMode(StrEnum):
    """What a service's name stands for: an address that never changes, or the addresses of its healthy replicas."""

    VIP = "vip"
    DNSRR = "dnsrr"


@dataclass(frozen=True, slots=True)
class Alias:
    """A further name of a service, in one of its networks; ``network`` empty: in all of them."""

    name: str
    network: str = ""


class MountType(StrEnum):
    """Where a mount's files live: the host's tree, a volume of the engine, memory."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"


@dataclass(frozen=True, slots=True)
class Mount:
    """``source``: absolute host path (bind), volume name as in the file (volume; empty: anonymous), empty (tmpfs).

    ``external_name``: the engine's name of a volume that has one of its own. Without a ``source`` it is an external
    volume, which nobody makes: it has to be there. ``size_bytes``: of a tmpfs; 0: no limit.
    ``flags``: of a bind mount its propagation, ``z``, ``Z``, ``create_host_path``, ``recursive=HOW``; of a volume
    ``nocopy``; of a tmpfs its options. ``subpath``: the part of a volume that is mounted. ``driver``, its ``options``
    and ``labels``: what a volume is made with.
    ``beside``: of a bind mount that is written relative to the Compose file, its path from the project's directory, as
    ``conf/nginx.conf``, ``../shared`` or ``.``. ``payload``: a tar of what lies there. Its first entry, a file or a
    directory, is called ``.``; the others ``a``, ``a/b``, parents first. They are files, directories and symbolic
    links. If the mount is writable it is a seed: what a home begins with. ``imprint``: what the user's copy of a
    writable path held. ``replaces``: the imprints of a writable file's former versions, which this one replaces.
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
    replaces: tuple[str, ...] = field(default=(), repr=False)

    def of_the_host(self) -> Mount:
        """The same mount with nothing that goes along."""
        return replace(self, beside="", payload=None, imprint="", replaces=())

    @property
    def is_external(self) -> bool:
        return self.type is MountType.VOLUME and not self.source and self.external_name != ""


@dataclass(frozen=True, slots=True)
class Healthcheck:
    """``test``: ``("CMD", …)`` or ``("CMD-SHELL", line)`` or ``("NONE",)``, as engines take it."""

    test: tuple[str, ...] = ()
    interval_s: float = 30.0
    timeout_s: float = 30.0
    retries: int = 3
    start_period_s: float = 0.0
    start_interval_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Ulimit:
    """What a process may use of something, such as ``nofile``; -1: without limit."""

    name: str
    soft: int
    hard: int


@dataclass(frozen=True, slots=True)
class Device:
    """A device of the host, and where it is in the container. ``permissions``: of read, write and mknod."""

    source: str
    target: str
    permissions: str = "rwm"


@dataclass(frozen=True, slots=True)
class DeviceRequest:
    """Devices that the engine picks, such as GPUs: those with ``ids``, or else ``count`` of them; -1: all."""

    driver: str = ""
    count: int = 0
    ids: tuple[str, ...] = ()
    capabilities: tuple[str, ...] = ()
    options: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class Hook:
    """A command that runs in a container beside its program."""

    command: tuple[str, ...]
    user: str = ""
    privileged: bool = False
    working_dir: str = ""
    environment: tuple[tuple[str, str], ...] = ()


class PullPolicy(StrEnum):
    """When the image of a new container is pulled. Unsaid, it is when it is missing."""

    UNSAID = "unsaid"
    MISSING = "missing"
    NEVER = "never"
    ALWAYS = "always"


class Order(StrEnum):
    """Whether an update stops the old container before it starts the new one."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class FailureAction(StrEnum):
    """What becomes of an update that has failed."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


@dataclass(frozen=True, slots=True)
class Update:
    """How containers are replaced. ``delay_s``: between one group and the next. ``monitor_s``: for how long a new one
    is watched. ``failure_ratio_max``: the share of them that may fail before the update has failed.
    """

    order: Order = Order.STOP_FIRST
    delay_s: float = 0.0
    monitor_s: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    failure_ratio_max: float = 0.0


class RestartCondition(StrEnum):
    """After which ends a container is started again."""

    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


@dataclass(frozen=True, slots=True)
class RestartPolicy:
    """``attempts_max`` 0: without end. ``delay_s``: the first delay; it doubles with each failure in a row.

    ``window_s``: attempts count until a container has run well for this long; 0: for ever, as in Docker and its Swarm.
    """

    condition: RestartCondition = RestartCondition.ANY
    delay_s: float = 1.0
    attempts_max: int = 0
    window_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Resources:
    """0 means: not said. ``limit_*`` bound the container, ``reserve_*`` are counted when a node is chosen."""

    limit_cpus: float = 0.0
    limit_memory_bytes: int = 0
    limit_pids: int = 0
    reserve_cpus: float = 0.0
    reserve_memory_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Constraint:
    """``attribute``: one of ``limits.CONSTRAINT_ATTRIBUTE``; ``equal`` False means ``!=``."""

    attribute: str
    equal: bool
    value: str


class Condition(StrEnum):
    """How far another service has to be."""

    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


@dataclass(frozen=True, slots=True)
class Dependency:
    """What a service waits for. ``required`` False: not for what fails, or is held."""

    service: str
    condition: Condition = Condition.STARTED
    required: bool = True


@dataclass(frozen=True, slots=True)
class Service:
    """One service. Lists keep the file's order where it matters (command, mounts) and are sorted where it does not.

    ``command`` and ``entrypoint``: None leaves the image's own; ``()`` clears an entrypoint, but engines keep the
    image's command unless they are given an entrypoint. ``replicas`` means nothing when
    ``mode`` is global. ``replicas_per_node_max`` 0: no limit. ``update_parallelism`` 0: all at once.
    ``networks``: the private networks that its containers are in; none named: the application's default one.
    ``aliases``: how others may call it. ``links``: how it calls others, as pairs of name and service. ``ingress``:
    ports at which every member answers, for whichever replicas there are; ``container`` is the replicas' port.
    ``entries``: which nodes answer at these ports instead, members or not. ``addresses``: pairs of a network and the
    address that stands for the service there. ``network_of``: the service whose container's network it uses; its own
    ``network_mode`` is ``none`` then.
    ``extra_hosts``: as engines take them, ``name:address``. ``dns``: name servers for what Gary does not know.
    ``log_driver``, ``engine_runtime``, ``pid_mode`` and ``ipc_mode``: words of the engine; empty: its default.
    ``replaced_with``: the fingerprints of the services whose updates replace its containers, too; and their editions.
    ``service_labels``: of the service; its containers do not have them.
    ``shm_size_bytes``: of ``/dev/shm``; 0: the engine's default. ``share_data``: all replicas use the same volumes, and
    so run on one node. ``same_everywhere``: the sources of mounts that every node has alike, such as network storage.
    ``rollback``: how an update is taken back; None: not said. ``is_job``: its containers run to their end.
    ``platform``: as ``linux/arm64``. ``spread``: attributes of nodes over whose values its replicas are spread.
    ``settings``: those of ``gary.spec.settings``, sorted. ``hostname`` may hold ``gary.spec.templates``.
    ``pin``: what ``image`` meant when it was deployed. ``edition``: what stands for that image in the fingerprint, if
    its containers are older than the pin: the identity of a former pin of the same image, or ``UNPINNED``.
    ``files``: its secrets and configs, sorted by target.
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
    """Of a health check without a test: the fields that were written with their defaults, and so beat the image's."""
    post_start: tuple[Hook, ...] = ()
    pre_stop: tuple[Hook, ...] = ()
    pin: Pin | None = None
    edition: str = ""
    files: tuple[File, ...] = ()
    unread: Unread = ()

    @property
    def fixed_ports(self) -> tuple[Port, ...]:
        """Ports that name the host's port. One node can hold only one replica of a service that has any."""
        return tuple(port for port in self.ports if port.host is not None)


@dataclass(frozen=True, slots=True)
class Network:
    """A private network. ``internal``: nothing of it reaches the world outside. ``external_name``: it is a network of
    that name, which several applications share, and which is not made for this one. ``key``: with it the nodes of this
    application show those of the shared network that they may use it. A secret: people are not shown it.
    ``subnet``: its addresses, as ``172.20.0.0/24``; empty: Gary chooses them.
    """

    name: str
    internal: bool = False
    external_name: str = ""
    key: str = ""
    subnet: str = ""


@dataclass(frozen=True, slots=True)
class NewDirectory:
    """An absolute ``path`` that services mount, and that no host was known to have when they were deployed.

    ``may_create``: every host that may run them has said that it lacks it. ``nodes``: those hosts, if one of the
    services is global. A command lists the paths that Compose would create, and the agent decides the rest.
    """

    path: str
    may_create: bool = False
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Spec:
    """One application, or a network that applications share, which has ``networks`` alone.

    ``services`` is sorted by name. ``resilience``: live members that shall hold the document.

    ``networks``: those about which there is something to say, sorted by name. Any other that a service names is a plain
    one. ``value``: it is no application either, but an external secret; see ``gary.spec.external``.
    """

    name: str
    services: tuple[Service, ...]
    resilience: int = RESILIENCE_DEFAULT
    networks: tuple[Network, ...] = ()
    value: Payload | None = None
    unread: Unread = ()
    new_directories: tuple[NewDirectory, ...] = ()

    @property
    def is_network(self) -> bool:
        """It is no application, but a network that applications share."""
        return not self.services and bool(self.networks)

    def service(self, name: str) -> Service | None:
        """The service of that name."""
        return next((service for service in self.services if service.name == name), None)

    def shared(self, network: str) -> Network | None:
        """What it says of the network that it calls so, if that is one that applications share."""
        return next((one for one in self.networks if one.name == network and one.external_name), None)
