"""Load and validate the agent's configuration, which is fixed once the agent has started.

Each setting comes from the first of: a flag, an environment variable (``GARY_`` and the setting's name), ``gary.toml``,
the default. ``resolve`` returns a complete ``AgentConfig``, or raises ``ConfigError`` with every problem and its
source. Nothing here opens a connection. Some functions look up a route in the kernel, which sends nothing.
"""

from __future__ import annotations

import grp
import json
import os
import pwd
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from ipaddress import IPv4Network, ip_address
from pathlib import Path
from typing import Any, cast

from gary.model.errors import ConfigError, ConfigProblem
from gary.system.default_paths import (
    CONTEXT_VARIABLE,
    HOST_VARIABLE,
    KEY_SOCKET_NAME,
    SHARED_SOCKET,
    SOCKET_NAME,
    SOCKET_PATH_BYTES_MAX,
    default_state_dir,
)
from gary.system.filesystem import exists
from gary.text.host_and_port import join_address, split_address
from gary.text.shell_commands import shell_command
from gary.text.text_files import TextFileError, is_missing, read_text

DEFAULT_PORT = 7946
DEFAULT_NETWORK_PORT = 51820
DEFAULT_NETWORK_RANGE = "10.128.0.0/9"
DEFAULT_FILE = Path("/etc/gary/gary.toml")

PROFILES = ("lan", "wan")
"""The names in ``gossip.PROFILES``, repeated here because importing ``gossip`` would slow down every CLI command."""
DECLINABLE = (
    "privileged",
    "devices",
    "host-namespaces",
    "engine-socket",
    "bind-mounts",
    "foreign-resources",
    "addresses",
)
"""The values of ``gary.core.host.host_policy.Access``, repeated here to avoid a slow import."""
RESOURCE_TYPES = (
    "volume",
    "volume-driver",
    "image",
    "container",
    "capability",
    "runtime",
    "log-driver",
    "cgroup",
    "annotation",
    "repository",
    "address",
)
"""The types of the resources that ``gary.core.host.host_policy`` reports, and that of backup repositories."""
LISTED_MAX = 32
"""The maximum length of the lists that a node publishes: allowed directories and resources, and emulated platforms."""
LOG_FORMATS = ("text", "json")
LOG_LEVELS = ("debug", "info", "warning", "error")

# Environment variables that begin with GARY_ but are not agent settings.
_OTHER_VARIABLES = frozenset(
    {
        "GARY_CONFIG",
        HOST_VARIABLE,
        CONTEXT_VARIABLE,
        "GARY_OPERATOR_KEY",
        "GARY_REQUIRE_ENGINES",
        "GARY_FILES_MAX",
        "GARY_BUILD_CONTEXT_MAX",
    }
)
_TEST_PREFIX = "GARY_TEST_"

_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,62}[A-Za-z0-9])?")
_LABEL_KEY = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._/-]{0,126}[A-Za-z0-9])?")
_PRIVATE_RANGES = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")
_WILDCARDS = frozenset({"0.0.0.0", "::", ""})
_FAR_IPV4, _FAR_IPV6 = "192.0.2.1", "2001:db8::1"
"""Addresses that are reserved for documentation, so the default route leads to them."""
_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2  # linux/in6.h


SOCKET_MODE = 0o660


@dataclass(frozen=True, slots=True)
class ControlSocket:
    """The path and ownership of the agent's Unix socket. None for ``owner`` or ``group`` means the agent's own id."""

    path: Path
    owner: int | None = None
    group: int | None = None


@dataclass(frozen=True, slots=True)
class AgentConfig:
    """The complete, validated settings of one agent.

    - ``state_dir``: an absolute path.
    - ``socket``: the path of the agent's Unix socket. None means ``agent.sock`` in the state directory.
    - ``socket_owner``, ``socket_group``: the user and group ids that may use the socket. None means the agent's own.
    - ``key_socket_group``: the group id that may use the key socket. None means that there is no key socket.
    - ``bind``: the ``host:port`` for gossip probes. Bulk gossip traffic uses the next port. If empty, ``with_bind``
      chooses it when the agent starts.
    - ``advertise``: the ``host:port`` that other nodes connect to. If empty, ``advertised_address`` chooses it.
    - ``runtimes``: the names of the runtimes to use. Empty means ``process``, and ``docker`` if the engine responds.
    - ``docker_host``: a ``unix://``, ``tcp://`` or ``ssh://`` address.
    - ``profile``: the gossip timing, one of ``PROFILES``.
    - ``containers_max``: the most containers that this node runs in total.
    - ``agent_wait_s``: how long to wait for another node's agent to restart while its host is up, before this node
      helps to replace its replicas. 0 disables the wait.
    - ``shutdown_timeout_s``: how long this node may take to hand over its replicas when its host shuts down. 0 disables
      the handover.
    - ``metrics_bind``: the TCP ``host:port`` that serves ``/metrics`` to Prometheus. If empty, only the socket serves
      it.
    - ``metrics_applications``: whether the metrics include those that name applications.
    - ``vouch``: whether this node may hold the private key of the cluster's root CA.
    - ``network_port``: the UDP port of the tunnel between hosts. 0 disables private networks.
    - ``network_mtu``: the MTU of private networks.
    - ``network_range``: the range from which this node allocates the subnets of new private networks.
    - ``network``: the name of the plugin that implements private networks.
    - ``declines``: the kinds of host access for which this node refuses to run a service: ``all``, or some of
      ``DECLINABLE``.
    - ``bind_dirs``: if not empty, the node refuses bind mounts outside these directories.
    - ``allowed_resources``: if not empty, the node refuses foreign resources except these, each ``TYPE:NAME``.
    - ``emulates``: the platforms that the engine can run in addition to its native one.
    - ``gpus``: whether the engine has GPUs. None means detect it.
    - ``content_port``: the TCP port for image and file transfers; see ``content_ports``.
    - ``disk_free_mb``: the space that stored images must leave free on the state directory's disk.
    - ``replication_dir``: the directory for replicated data. On btrfs, Gary then uses no image files. None means image
      files in the state directory.
    - ``vote_only``: the node runs no replicas and keeps no copies, whatever ``runtimes`` and ``declines`` say.
    """

    state_dir: Path
    socket: Path | None = None
    socket_owner: int | None = None
    socket_group: int | None = None
    bind: str = ""
    advertise: str = ""
    name: str = "node"
    labels: tuple[tuple[str, str], ...] = ()
    runtimes: tuple[str, ...] = ()
    docker_host: str = "unix:///var/run/docker.sock"
    transport: str = "nng"
    profile: str = "lan"
    containers_max: int = 100
    agent_wait_s: int = 30
    network_port: int = DEFAULT_NETWORK_PORT
    network_mtu: int = 1420
    network_range: str = DEFAULT_NETWORK_RANGE
    network: str = "linux"
    metrics_bind: str = ""
    metrics_applications: bool = False
    vouch: bool = True
    log_format: str = "text"
    log_level: str = "info"
    declines: tuple[str, ...] = ()
    bind_dirs: tuple[str, ...] = ()
    emulates: tuple[str, ...] = ()
    gpus: bool | None = None
    shutdown_timeout_s: int = 60
    content_port: int | None = None
    disk_free_mb: int = 256
    allowed_resources: tuple[str, ...] = ()
    replication_dir: Path | None = None
    key_socket_group: int | None = None
    vote_only: bool = False

    @property
    def runtime_names(self) -> tuple[str, ...]:
        """Return the runtimes that the agent loads."""
        return () if self.vote_only else self.runtimes or ("docker", "process")

    @property
    def control(self) -> ControlSocket:
        """Return the path and ownership of the agent's Unix socket."""
        return ControlSocket(self.socket or self.state_dir / SOCKET_NAME, self.socket_owner, self.socket_group)

    @property
    def key_socket(self) -> ControlSocket | None:
        """Return the socket that accepts only signed commands, if there is one. It is next to the agent's own."""
        group = self.key_socket_group
        return None if group is None else ControlSocket(self.control.path.with_name(KEY_SOCKET_NAME), group=group)

    @property
    def processes_dir(self) -> Path:
        """Return the directory in which the ``process`` runtime stores the state of its processes."""
        return self.state_dir / "process"

    @property
    def content_dir(self) -> Path:
        """Return the directory in which the agent stores images and uploaded files."""
        return self.state_dir / "content"

    @property
    def copies_dir(self) -> Path:
        """Return the directory in which the agent records the unfinished copies of services' data."""
        return self.state_dir / "copies"

    @property
    def holds_dir(self) -> Path:
        """Return the directory in which the agent records the containers that protect volumes from pruning."""
        return self.state_dir / "holds"

    @property
    def stores_dir(self) -> Path:
        """Return the directory in which the agent keeps replicated data and its snapshots."""
        return self.replication_dir or self.state_dir / "replication"


def resolve(flags: Mapping[str, object], environment: Mapping[str, str]) -> AgentConfig:
    """Build the agent's configuration from flags, environment variables and the config file. Raises ``ConfigError``.

    ``flags`` maps setting names to a string or a list of strings; a flag that was not given is absent or None.
    ``flags["config"]`` or ``GARY_CONFIG`` names the file. Without either, ``/etc/gary/gary.toml`` is read if it exists.
    """
    problems: list[ConfigProblem] = []
    file_name, table = _read_file(flags, environment, problems)
    return _build(
        {name: value for name, value in flags.items() if name != "config"}, environment, file_name, table, problems
    )


def encode(config: AgentConfig) -> str:
    """Serialize ``config`` as one line of JSON, which the agent process reads with ``decode``."""
    values = {field.name: getattr(config, field.name) for field in fields(config)}
    paths = {name: str(values[name] or "") for name in ("state_dir", "socket", "replication_dir")}
    return json.dumps(values | paths | {"labels": dict(config.labels)}, sort_keys=True)


def decode(text: str) -> AgentConfig:
    """Parse the JSON from ``encode`` into a configuration, with the same checks as ``resolve``.

    Raises ``ConfigError``.
    """
    try:
        table = json.loads(text)
    except ValueError as error:
        raise ConfigError([ConfigProblem("configuration", f"invalid JSON: {error}")]) from error
    if not isinstance(table, dict):
        raise ConfigError([ConfigProblem("configuration", "expected a JSON object")])
    given = {name: value for name, value in table.items() if value not in ("", [])}
    return _build(given, {}, "configuration", {}, [])


def with_bind(config: AgentConfig, last_advertised: str = "") -> AgentConfig:
    """Return ``config`` with a ``bind`` address. The functions below need one.

    The default is the wildcard of one IP version: that of ``advertise``, or else of the address that the node last
    advertised, or else of the host's default route, IPv4 first. So a node does not change its version because it boots
    before its DHCP server, or because a VPN adds a route.
    """
    if config.bind:
        return config
    known = config.advertise or last_advertised
    try:
        is_ipv6 = ip_address(split_address(known)[0]).version == 6
    except ValueError:  # It is empty, or has a host name.
        is_ipv6 = not source_address(_FAR_IPV4) and bool(source_address(_FAR_IPV6))
    return replace(config, bind=join_address("::" if is_ipv6 else "0.0.0.0", DEFAULT_PORT))


def advertised_address(config: AgentConfig) -> str:
    """Return the address that other nodes should use to reach this agent.

    This is ``advertise``, or else ``bind`` unless it is a wildcard, or else the host's address on its default route.
    Raises ``ConfigError`` if the host has no default route.
    """
    if config.advertise:
        return config.advertise
    host, port = split_address(config.bind)
    if host not in _WILDCARDS:
        return config.bind
    version, far = ("IPv6", _FAR_IPV6) if ":" in host else ("IPv4", _FAR_IPV4)
    if not (own := source_address(far)):
        reason = f"cannot determine this host's address: no {version} default route; set it with --advertise HOST:PORT"
        raise ConfigError([ConfigProblem("--advertise", reason)])
    return join_address(own, port)


def source_address(target: str) -> str:
    """Return the address from which this host reaches the IP address ``target``, or an empty string if it has none.

    A temporary IPv6 address is avoided, because it expires. A link-local one does not count.
    """
    is_ipv6 = ":" in target
    try:
        with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            if is_ipv6:
                probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
            probe.connect((target, 9))  # For UDP, this only looks up the route.
            own: str = probe.getsockname()[0]
    except OSError:  # There is no route, or the kernel has no IPv6.
        return ""
    return "" if is_ipv6 and ip_address(own).is_link_local else own


def content_ports(config: AgentConfig) -> tuple[int, ...]:
    """Return the TCP ports that the image and file transfer worker tries to listen on, in order. 0 means any free port.

    Without ``content_port``, the first choice is the port after the two gossip ports. On loopback any free port is
    used: no firewall needs a fixed port there, and that port probably belongs to the next agent.
    """
    if config.content_port is not None:
        return (config.content_port,)
    host, port = split_address(config.advertise or config.bind)[0], split_address(config.bind)[1] + 2
    return (0,) if port > 65535 or host.startswith("127.") or host in ("::1", "localhost") else (port, 0)


def local_address(config: AgentConfig) -> str:
    """Return the IP address at which this host can connect to its own agent's ports."""
    host = split_address(config.bind)[0]
    return "127.0.0.1" if host in _WILDCARDS else host


@dataclass(frozen=True, slots=True)
class _Setting:
    """The definition of one agent setting: its name, flag and parser.

    ``parse`` takes the value from a flag, a variable or TOML, and raises ``ValueError`` if it is invalid. The default
    is that of ``AgentConfig``, unless ``host_default`` computes it from the environment.
    """

    name: str
    flag: str
    parse: Callable[[object], object]
    host_default: Callable[[Mapping[str, str]], object] | None = None

    def default(self, environment: Mapping[str, str]) -> object:
        return self.host_default(environment) if self.host_default else _DEFAULTS[self.name]


def _text(given: object) -> str:
    if not isinstance(given, str):
        raise ValueError(f"invalid value {given!r}: expected a string")
    if not given:
        raise ValueError("the value is empty; set a value or remove the setting")
    return given


def _path(given: object) -> Path:
    text = _text(given)
    try:
        if b"\0" in os.fsencode(text):
            raise ValueError(f"invalid path {given!r}")
        return Path(text).expanduser().absolute()
    except UnicodeEncodeError as error:
        raise ValueError(f"invalid path {given!r}") from error
    except RuntimeError as error:
        raise ValueError(f"invalid path {given!r}: cannot determine the home directory") from error


def _directory(given: object) -> Path:
    path = _path(given)
    try:
        is_other = exists(path) and not path.is_dir()
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from error
    if is_other:
        raise ValueError(f"{path} is not a directory")
    return path


def _id(what: str, by_name: Callable[[str], int]) -> Callable[[object], int]:
    """Return a parser that converts a user or group name, or a number, to a numeric id.

    ``what`` is "user" or "group".
    """

    def parse(given: object) -> int:
        text = str(given) if isinstance(given, int) and not isinstance(given, bool) else _text(given)
        if text.isascii() and text.isdigit():
            if len(text) > 9:
                raise ValueError(f"invalid {what} id {text}: the number is too large")
            return int(text)
        try:
            return by_name(text)
        except (KeyError, ValueError) as error:
            raise ValueError(f"{what} {text!r} does not exist on this host") from error

    return parse


def _address(given: object) -> str:
    return join_address(*split_address(_text(given)))


def _gossip_address(given: object) -> str:
    host, port = split_address(_text(given))
    if port == 65535:
        raise ValueError(
            f"invalid address {given!r}: the highest port is 65534, because the agent also uses the next port"
        )
    return join_address(host, port)


def _dialled_address(given: object) -> str:
    address = _gossip_address(given)
    if split_address(address)[0] in _WILDCARDS:
        raise ValueError(f"invalid address {given!r}: other nodes cannot connect to a wildcard address")
    return address


def _node_name(given: object) -> str:
    if not _NAME.fullmatch(text := _text(given)):
        raise ValueError(f"invalid node name {text!r}: expected up to 64 letters, digits, dots, dashes and underscores")
    return text


def parse_labels(given: object) -> tuple[tuple[str, str], ...]:
    """Parse node labels from ``{"k": "v"}`` (TOML), ``["k=v", …]`` (flags) or ``"k=v,k=v"`` (environment)."""
    if isinstance(given, Mapping):
        pairs = [(str(key), value) for key, value in given.items()]
    else:
        pairs = []
        for part in _texts(given):
            key, equals, value = part.partition("=")
            if not equals:
                raise ValueError(f"invalid label {part!r}: expected KEY=VALUE")
            pairs.append((key, value))
    labels: dict[str, str] = {}
    for key, value in pairs:
        if not _LABEL_KEY.fullmatch(key):
            raise ValueError(
                f"invalid label key {key!r}: expected letters, digits, dots, dashes, slashes and underscores"
            )
        if key in SETTING_NAMES and not isinstance(value, str):
            raise ValueError(
                f"the setting {key} comes after [labels], so TOML reads it as a label; move it before [labels]"
            )
        if not isinstance(value, str) or len(value) > 256 or not value.isprintable():
            raise ValueError(f"the value of label {key!r} must be a string of at most 256 printable characters")
        if key in labels:
            raise ValueError(f"label {key!r} is given twice")
        labels[key] = value
    return tuple(sorted(labels.items()))


def _names(given: object) -> tuple[str, ...]:
    names = _texts(given)
    for name in names:
        if not _NAME.fullmatch(name):
            raise ValueError(f"invalid name {name!r}: expected up to 64 letters, digits, dots, dashes and underscores")
    if repeated := sorted({name for name in names if names.count(name) > 1}):
        raise ValueError(f"{', '.join(repeated)} is given twice")
    return tuple(names)


def _texts(given: object) -> list[str]:
    if isinstance(given, str):
        return [part.strip() for part in given.split(",") if part.strip()]
    if isinstance(given, Sequence) and all(isinstance(part, str) for part in given):
        return list(given)
    raise ValueError(f"invalid value {given!r}: expected a list of strings")


def _choice(*choices: str) -> Callable[[object], str]:
    def parse(given: object) -> str:
        if given not in choices:
            raise ValueError(f"invalid value {given!r}: expected one of {', '.join(choices)}")
        return str(given)

    return parse


def _each(parse: Callable[[str], str]) -> Callable[[object], tuple[str, ...]]:
    def parse_all(given: object) -> tuple[str, ...]:
        found = tuple(dict.fromkeys(map(parse, _texts(given))))
        if len(found) > LISTED_MAX:
            raise ValueError(f"too many values: {len(found)}, the limit is {LISTED_MAX}")
        return found

    return parse_all


def _absolute(text: str) -> str:
    if not text.startswith("/") or not text.isprintable() or len(text) > 256:
        raise ValueError(f"invalid path {text!r}: expected an absolute path of at most 256 characters, such as /srv")
    return text


def _resource(text: str) -> str:
    resource_type, _, name = text.partition(":")
    if resource_type not in RESOURCE_TYPES or not name or not text.isprintable() or len(text) > 256:
        raise ValueError(
            f"invalid resource {text!r}: expected TYPE:NAME of at most 256 characters, such as volume:media; the types "
            f"are {', '.join(RESOURCE_TYPES)}"
        )
    return text


def _platform(text: str) -> str:
    from gary.spec.platforms import platform  # Imported late: most commands do not need the spec.

    if "/" not in (found := platform(text)):
        raise ValueError(f"invalid platform {text!r}: expected a platform such as linux/arm64")
    return found


def _count(given: object) -> int:
    if isinstance(given, str) and given.isascii() and given.isdigit() and len(given) < 7:
        given = int(given)
    if not isinstance(given, int) or isinstance(given, bool) or not 0 <= given <= 100_000:
        raise ValueError(f"invalid value {given!r}: expected a number from 0 to 100000")
    return given


def _port(given: object) -> int:
    port = _count(given)
    if port > 65535:
        raise ValueError(f"invalid port {port}: the maximum is 65535")
    return port


def _mtu(given: object) -> int:
    size = _count(given)
    if not 1280 <= size <= 9000:
        raise ValueError(f"invalid MTU {size}: must be between 1280 and 9000")
    return size


def _range(given: object) -> str:
    text = _text(given)
    try:
        addresses = IPv4Network(text)
    except ValueError as error:
        raise ValueError(
            f"invalid network range {text!r}: expected an IPv4 range such as {DEFAULT_NETWORK_RANGE} ({error})"
        ) from error
    if not any(addresses.subnet_of(IPv4Network(private)) for private in _PRIVATE_RANGES):
        raise ValueError(f"invalid network range {addresses}: must be within one of {', '.join(_PRIVATE_RANGES)}")
    if addresses.prefixlen > 20:
        raise ValueError(
            f"network range {addresses} is too small: the minimum is a /20, which is enough for one network"
        )
    return str(addresses)


def _flag(given: object) -> bool:
    words = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
    if isinstance(given, bool):
        return given
    if not isinstance(given, str) or given.lower() not in words:
        raise ValueError(f"invalid value {given!r}: expected true or false")
    return words[given.lower()]


def _engine(given: object) -> str:
    text = _text(given)
    scheme, separator, rest = text.partition("://")
    if not separator or not rest or scheme not in ("unix", "tcp", "ssh", "http", "https"):
        raise ValueError(f"invalid Docker host {text!r}: expected an address such as unix:///var/run/docker.sock")
    return text


def _own_name(_environment: Mapping[str, str]) -> str:
    return _node_name(socket.gethostname())


_DEFAULTS = {field.name: field.default for field in fields(AgentConfig)}
_SETTINGS = (
    _Setting("state_dir", "--state-dir", _directory, default_state_dir),
    _Setting("socket", "--socket-path", _path),
    _Setting("socket_owner", "--socket-owner", _id("user", lambda name: pwd.getpwnam(name).pw_uid)),
    _Setting("socket_group", "--socket-group", _id("group", lambda name: grp.getgrnam(name).gr_gid)),
    _Setting("key_socket_group", "--key-socket-group", _id("group", lambda name: grp.getgrnam(name).gr_gid)),
    _Setting("bind", "--bind", _gossip_address),
    _Setting("advertise", "--advertise", _dialled_address),
    _Setting("name", "--name", _node_name, _own_name),
    _Setting("labels", "--label", parse_labels),
    _Setting("runtimes", "--runtime", _names),
    _Setting("docker_host", "--docker-host", _engine),
    _Setting("transport", "--transport", _node_name),
    _Setting("profile", "--profile", _choice(*PROFILES)),
    _Setting("containers_max", "--containers-max", _count),
    _Setting("vote_only", "--vote-only", _flag),
    _Setting("declines", "--decline", _each(_choice("all", *DECLINABLE))),
    _Setting("bind_dirs", "--bind-dir", _each(_absolute)),
    _Setting("allowed_resources", "--allow-resource", _each(_resource)),
    _Setting("emulates", "--emulate", _each(_platform)),
    _Setting("gpus", "--gpus", _flag),
    _Setting("agent_wait_s", "--agent-wait-s", _count),
    _Setting("shutdown_timeout_s", "--shutdown-timeout-s", _count),
    _Setting("network_port", "--network-port", _port),
    _Setting("network_mtu", "--network-mtu", _mtu),
    _Setting("network_range", "--network-range", _range),
    _Setting("network", "--network", _node_name),
    _Setting("content_port", "--content-port", _port),
    _Setting("disk_free_mb", "--disk-free-mb", _count),
    _Setting("replication_dir", "--replication-dir", _directory),
    _Setting("metrics_bind", "--metrics-bind", _address),
    _Setting("metrics_applications", "--metrics-applications", _flag),
    _Setting("vouch", "--vouch", _flag),
    _Setting("log_format", "--log-format", _choice(*LOG_FORMATS)),
    _Setting("log_level", "--log-level", _choice(*LOG_LEVELS)),
)
SETTING_NAMES = tuple(setting.name for setting in _SETTINGS)


def _build(
    flags: Mapping[str, object],
    environment: Mapping[str, str],
    file_name: str,
    table: Mapping[str, object],
    problems: list[ConfigProblem],
) -> AgentConfig:
    problems = problems + _unknown(flags, environment, file_name, table)
    values: dict[str, object] = {}
    sources: dict[str, str] = {}
    for setting in _SETTINGS:
        source, given = _find(setting.name, setting.flag, flags, environment, file_name, table)
        sources[setting.name] = source
        try:
            values[setting.name] = setting.default(environment) if given is None else setting.parse(given)
        except ValueError as error:
            problems.append(ConfigProblem(source, str(error)))
    problems += _inconsistencies(values, sources)
    if problems:
        raise ConfigError(problems)
    return AgentConfig(**cast("dict[str, Any]", values))


def _find(
    name: str,
    flag: str,
    flags: Mapping[str, object],
    environment: Mapping[str, str],
    file_name: str,
    table: Mapping[str, object],
) -> tuple[str, object | None]:
    """Return the source and raw value of a setting, from a flag, a variable or the file. The value is None if unset."""
    if flags.get(name) is not None:
        return flag, flags[name]
    variable = f"GARY_{name.upper()}"
    if environment.get(variable):  # Shells and unit files use an empty variable to mean "not set".
        return variable, environment[variable]
    if name in table:
        return f"{file_name}: {name}", table[name]
    return flag, None


def _read_file(
    flags: Mapping[str, object], environment: Mapping[str, str], problems: list[ConfigProblem]
) -> tuple[str, Mapping[str, object]]:
    requested = flags.get("config") or environment.get("GARY_CONFIG")
    if not requested and is_missing(DEFAULT_FILE):
        return "gary.toml", {}
    # Imported late: the agent process receives its settings as JSON and never reads the file.
    from gary.text.toml_files import parse_toml

    path = Path(str(requested or DEFAULT_FILE))
    try:
        return path.name, parse_toml(read_text(path))
    except TextFileError as error:
        problems.append(ConfigProblem(str(path), str(error)))
    return path.name, {}


def _unknown(
    flags: Mapping[str, object], environment: Mapping[str, str], file_name: str, table: Mapping[str, object]
) -> list[ConfigProblem]:
    known = frozenset(SETTING_NAMES)
    settings = ", ".join(SETTING_NAMES)
    unknown = [f"--{name}" for name in sorted(flags.keys() - known)]
    for variable in sorted(environment):
        ours = variable.startswith("GARY_") and not variable.startswith(_TEST_PREFIX)
        if ours and variable not in _OTHER_VARIABLES and variable[5:].lower() not in known:
            unknown.append(variable)
    unknown += [f"{file_name}: {key}" for key in table if key not in known]
    return [ConfigProblem(source, f"unknown setting; the valid settings are {settings}") for source in unknown]


def _inconsistencies(values: Mapping[str, object], sources: Mapping[str, str]) -> list[ConfigProblem]:
    state_dir, given = values.get("state_dir"), values.get("socket")
    if not isinstance(state_dir, Path) or "socket" not in values:
        return []
    path = given if isinstance(given, Path) else state_dir / SOCKET_NAME
    problems = []
    length = len(os.fsencode(path))
    if length > SOCKET_PATH_BYTES_MAX:
        reason = (
            f"the agent's socket path {path} is too long: {length} bytes, and the system allows {SOCKET_PATH_BYTES_MAX}"
        )
        problems.append(ConfigProblem(sources["socket" if given else "state_dir"], reason))
    if values.get("key_socket_group") is not None and path.name == KEY_SOCKET_NAME:
        problems.append(ConfigProblem(sources["socket"], f"the name {KEY_SOCKET_NAME} is taken by the key socket"))
    if Path(os.path.realpath(path)).is_relative_to(os.path.realpath(state_dir)):
        reason = (
            f"only the agent's user and root can reach the socket {path}, because it is in the state directory; move "
            f"it, for example with {shell_command('--socket-path {}', SHARED_SOCKET)}"
        )
        for name, own in (
            ("socket_owner", os.geteuid()),
            ("socket_group", os.getegid()),
            ("key_socket_group", os.getegid()),
        ):
            if values.get(name) not in (None, own):
                problems.append(ConfigProblem(sources[name], reason))
    return problems
