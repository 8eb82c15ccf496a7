"""The words of the Docker engine's HTTP API: a request as the engine takes it, a container as the engine describes it.

Pure functions and values, so that every field of a spec can be judged without an engine. ``docker`` does the IO.
Written against API 1.41 (Docker 20.10) and what newer engines and Podman's Docker API answer.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from posixpath import normpath
from typing import Any, Final

from gary.runtime import docker_health, docker_mounts
from gary.runtime.base import (
    Container,
    ContainerState,
    Health,
    Labels,
    LogChunk,
    PublishedPort,
    StartRequest,
    unread_reason,
)
from gary.runtime.docker_errors import in_short
from gary.runtime.errors import StartRefused
from gary.spec import Device, DeviceRequest, Healthcheck, Port, Service
from gary.spec.model import SettingValue
from gary.spec.settings import SETTINGS, Kind

LABEL_NAME: Final = "gary.name"
"""The container's own name. An image that was made of it (``docker commit``) hands on its labels, but not its name."""
LABEL_DEPLOYMENT: Final = "gary.deployment"
LABEL_SLOT: Final = "gary.slot"
LABEL_NODE: Final = "gary.node"
LABEL_WIRING: Final = "gary.wiring"
LABEL_LIMITS: Final = "gary.limits"
"""The limits that were asked for. An engine warns only once of those that it discards, and then forgets them."""
LABEL_PORTS: Final = "gary.ports"
"""On the host's network the engine publishes nothing, so the container carries its ports itself.

Elsewhere it is empty, because the image may bring that of another container.
"""

EVENTS: Final = {
    "type": ["container"],
    "event": ["start", "die", "died", "oom", "pause", "unpause", "destroy", "remove", "rename", "health_status"],
}
"""The filter for events that may change what Gary sees; not those that come with every health check.

Podman says ``died`` and ``remove`` for Docker's ``die`` and ``destroy``. It finds no label without its value, so labels
are left to ``event_of``.
"""

MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError)
"""What reading an answer raises that no engine of ours would give."""
START_INTERVAL_API: Final = (1, 44)
STARTING_S: Final = 0.1
_ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")
_LIMITS: Final = {"memory": "Memory", "pids": "PidsLimit"}
"""Those that an engine may discard. It refuses one of CPUs that it cannot keep."""
_UNMASKED: Final = frozenset({"systempaths=unconfined", "systempaths:unconfined"})
"""A security option that clients carry out; engines do not know it."""
_RESERVATION_BYTES_MIN: Final = 6 << 20
"""Docker refuses a smaller one."""
_STREAMS: Final = {1: "stdout", 2: "stderr"}
_FRAME_HEADER_BYTES: Final = 8
_PORT_TAKEN: Final = re.compile(r"port is already allocated|address already in use|proxy already running")
_HEALTH: Final = re.compile(r"\((?:health: )?(starting|healthy|unhealthy)\)")
_EXIT_CODE: Final = re.compile(r"\((-?\d+)\)")
_STATES: Final = {
    "created": ContainerState.CREATED,
    "running": ContainerState.RUNNING,
    "paused": ContainerState.RUNNING,
    "restarting": ContainerState.RUNNING,
    "stopping": ContainerState.RUNNING,  # Podman, for as long as the grace period lasts
}


def engine_labels(name: str, labels: Labels) -> dict[str, str]:
    return {
        LABEL_NAME: name,
        LABEL_DEPLOYMENT: labels.deployment,
        LABEL_SLOT: labels.slot,
        "gary.generation": labels.generation,
        "gary.fingerprint": labels.fingerprint,
        LABEL_NODE: labels.node,
        LABEL_WIRING: labels.wiring,
    }


def labels_of(found: object, names: Iterable[object]) -> Labels | None:
    """The labels of a container that Gary started; None for anybody else's.

    ``names``: all that the engine knows it by, which are several when others link to it. Who renames a container has
    taken it over, so it is not Gary's any more.
    """
    if not isinstance(found, Mapping) or found.get(LABEL_NAME) not in [str(name).lstrip("/") for name in names]:
        return None
    values = [found.get(f"gary.{part}") for part in ("deployment", "slot", "generation", "fingerprint", "node")]
    words = [value for value in values if isinstance(value, str) and value]
    return Labels(*[*words, str(found.get(LABEL_WIRING) or "")]) if len(words) == len(values) else None


def configuration(request: StartRequest, api_version: tuple[int, int]) -> dict[str, Any]:
    """The body of ``containers/create``. Raises ``StartRefused`` for what this engine would ignore in silence."""
    service = request.service
    refused = _unhonourable(service, api_version)
    if refused:
        raise StartRefused(refused)
    on_host = service.network_mode == "host"
    labels = {**dict(service.labels), **engine_labels(request.name, request.labels)}
    labels[LABEL_PORTS] = ",".join(f"{port.container}/{port.protocol}" for port in service.ports if on_host)
    host = _host_configuration(request)
    labels[LABEL_LIMITS] = ",".join(limit for limit, key in _LIMITS.items() if key in host)
    exposed = sorted({f"{port.container}/{port.protocol}" for port in (*service.ports, *service.expose)})
    body: dict[str, Any] = {
        "Image": service.image,
        "Env": [f"{name}={value}" for name, value in service.environment],
        "Labels": labels,
        "ExposedPorts": {} if on_host else {port: {} for port in exposed},
        "StopTimeout": math.ceil(service.stop_grace_period_s),
        "HostConfig": host,
    }
    optional = {
        "Cmd": None if service.command is None else list(service.command),
        "Entrypoint": None if service.entrypoint is None else list(service.entrypoint),
        "User": service.user or None,
        "WorkingDir": service.working_dir or None,
        "StopSignal": service.stop_signal or None,
        "Hostname": service.hostname or None,
        "Domainname": service.domainname or None,
        "Tty": service.tty or None,
        "OpenStdin": service.stdin_open or None,
        "Healthcheck": service.healthcheck and _healthcheck(service.healthcheck, service.healthcheck_defaults),
    }
    body.update({key: value for key, value in optional.items() if value is not None})
    return body


def _unhonourable(service: Service, api_version: tuple[int, int]) -> str:
    if service.unread:
        return unread_reason(service)
    if not service.image:
        return "the service names no image"
    if service.network_mode == "none" and service.ports:
        return "ports cannot be published with network_mode: none"
    if service.network_mode == "host":
        moved = [port for port in service.ports if port.host not in (None, port.container) or port.host_ip]
        if moved:
            return f"port {moved[0].container} cannot be published elsewhere with network_mode: host"
    for key, needed in _needed_apis(service):
        if api_version < needed:
            return (
                f"{key} needs engine API {needed[0]}.{needed[1]}; this engine speaks {api_version[0]}.{api_version[1]}"
            )
    return ""


def _needed_apis(service: Service) -> Iterator[tuple[str, tuple[int, int]]]:
    if service.healthcheck and service.healthcheck.start_interval_s:
        yield "healthcheck.start_interval", START_INTERVAL_API
    yield from ((key, SETTINGS[key].api) for key, _ in service.settings)
    yield from docker_mounts.needed_apis(service.mounts)


def pre_stop_label(name: str) -> str:
    """Where the container ``name`` carries its ``pre_stop``. Under a key that all had, an image could bring one."""
    return f"gary.pre_stop.{name}"


def _host_configuration(request: StartRequest) -> dict[str, Any]:
    service, limits = request.service, request.service.resources
    body: dict[str, Any] = {
        "NetworkMode": service.network_mode,
        "RestartPolicy": {"Name": "no"},
        "ReadonlyRootfs": service.read_only,
        **docker_mounts.configuration(service.mounts, request.application),
        **{SETTINGS[key].field: _setting(SETTINGS[key].kind, value) for key, value in service.settings},
    }
    optional = {
        "PortBindings": {} if service.network_mode == "host" else _bindings(service.ports),
        "CapAdd": list(service.cap_add),
        "CapDrop": list(service.cap_drop),
        "NanoCpus": round(limits.limit_cpus * 1e9),
        "Memory": limits.limit_memory_bytes,
        "PidsLimit": limits.limit_pids,
        "ShmSize": service.shm_size_bytes,
        "ExtraHosts": list(service.extra_hosts),
        "Dns": list(service.dns),
        "DnsSearch": list(service.dns_search),
        "DnsOptions": list(service.dns_options),
        "LogConfig": _log_configuration(service),
        "Ulimits": [{"Name": limit.name, "Soft": limit.soft, "Hard": limit.hard} for limit in service.ulimits],
        "SecurityOpt": [option for option in service.security_opt if option not in _UNMASKED],
        "Sysctls": dict(service.sysctls),
        "Devices": [_device(device) for device in service.devices],
        "GroupAdd": list(service.group_add),
        "Privileged": service.privileged,
        "Runtime": service.engine_runtime,
        "PidMode": service.pid_mode,
        "IpcMode": service.ipc_mode,
        "Init": service.init,
        "UTSMode": service.uts_mode,
        "UsernsMode": service.userns_mode,
        "CgroupnsMode": service.cgroup_mode,
        "DeviceCgroupRules": list(service.device_cgroup_rules),
        "DeviceRequests": [_device_request(one) for one in service.device_requests],
    }
    if _UNMASKED.intersection(service.security_opt):
        body |= {"MaskedPaths": [], "ReadonlyPaths": []}
    if _RESERVATION_BYTES_MIN <= limits.reserve_memory_bytes <= (limits.limit_memory_bytes or math.inf):
        body["MemoryReservation"] = limits.reserve_memory_bytes
    body.update({key: value for key, value in optional.items() if value})
    return body


def _setting(kind: Kind, value: SettingValue) -> object:
    if not isinstance(value, tuple):
        return value
    if kind is Kind.MAP:
        return dict(value)
    return [{"Path": path, "Rate" if kind is Kind.RATES else "Weight": number} for path, number in value]


def _device_request(request: DeviceRequest) -> dict[str, Any]:
    return {
        "Driver": request.driver,
        "Count": request.count,
        "DeviceIDs": list(request.ids),
        "Capabilities": [list(request.capabilities)] if request.capabilities else [],
        "Options": dict(request.options),
    }


def _log_configuration(service: Service) -> dict[str, Any]:
    # Without a type the engine takes its own driver, with these options.
    said = service.log_driver or service.log_options
    return {"Type": service.log_driver, "Config": dict(service.log_options)} if said else {}


def _device(device: Device) -> dict[str, str]:
    return {
        "PathOnHost": device.source,
        "PathInContainer": device.target,
        "CgroupPermissions": device.permissions,
    }


def _bindings(ports: Sequence[Port]) -> dict[str, list[dict[str, str]]]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in ports:
        host = {"HostIp": port.host_ip, "HostPort": port.host_range if port.host is None else str(port.host)}
        bindings.setdefault(f"{port.container}/{port.protocol}", []).append(host)
    return bindings


def _healthcheck(check: Healthcheck, written_defaults: Sequence[str]) -> dict[str, Any]:
    if check.test[:1] == ("NONE",):
        return {"Test": ["NONE"]}
    durations = {
        "Interval": check.interval_s,
        "Timeout": check.timeout_s,
        "StartPeriod": check.start_period_s,
        "StartInterval": check.start_interval_s,
    }
    body: dict[str, Any] = {"Retries": check.retries}
    body.update({key: round(seconds * 1e9) for key, seconds in durations.items() if seconds})
    if check.test:
        return {**body, "Test": list(check.test)}
    # The image's check, changed in part.
    for key, field in (("Interval", "interval_s"), ("Timeout", "timeout_s"), ("Retries", "retries")):
        if getattr(check, field) == getattr(Healthcheck(), field) and field not in written_defaults:
            del body[key]
    return body


def says_path_missing(words: str) -> bool:
    return "no such file or directory" in words or "not a directory" in words


def says_name_taken(words: str) -> bool:
    return "name" in words and "already in use" in words


def says_image_missing(words: str) -> bool:
    return any(part in words.lower() for part in ("no such image", "image not known", "the specified platform"))


def tagged(image: str) -> str:
    """The image's name with the tag that it means: without one, an engine would pull every tag there is."""
    last = image.rpartition("/")[2]
    return image if ":" in last or "@" in last else f"{image}:latest"


def says_being_removed(words: str) -> bool:
    return "removal of container" in words and "in progress" in words


def unreadable_log(words: str) -> str:
    """Why an engine that says this gives no log."""
    if "does not support reading" in words or "cannot read logs" in words:
        return "its log driver keeps nothing to read back; look where that sends it, or set logging.driver to json-file"
    return in_short(words)


def warning_in(created: Mapping[str, Any]) -> str:
    """What the answer to ``containers/create`` warns of; empty: nothing."""
    words = " ".join(str(warning) for warning in created.get("Warnings") or ())
    return f"the engine warns: {in_short(words)}" if words else ""


def _discarded(body: Mapping[str, Any]) -> str:
    """Which limits an inspected container was created with and does not have; empty: none."""
    asked = str(body["Config"]["Labels"].get(LABEL_LIMITS)).split(",")
    lacking = " and ".join(
        limit for limit, key in _LIMITS.items() if limit in asked and not body["HostConfig"].get(key)
    )
    return f"the engine has discarded its limit of {lacking}; 'docker info' there says why" if lacking else ""


def progress_error(line: bytes) -> str:
    """What a line of a pull's progress says went wrong; empty when nothing did. A line that is no JSON says nothing."""
    progress = object_in(line)
    return str(progress.get("error") or "")


@dataclass(frozen=True, slots=True)
class EngineEvent:
    """Something that happened to a container. Podman before 4.3 tells no labels of one that has ended."""

    container_id: str
    ended: bool
    has_our_label: bool


def event_of(line: bytes) -> EngineEvent:
    """What a line of the engine's events says. One that is no event says nothing of any container."""
    event = object_in(line)
    actor = event.get("Actor")
    if not isinstance(actor, dict):
        return EngineEvent("", ended=False, has_our_label=False)
    labels = actor.get("Attributes")
    return EngineEvent(
        container_id=str(actor.get("ID") or ""),
        ended=event.get("Action") in ("die", "died"),
        has_our_label=isinstance(labels, dict) and LABEL_DEPLOYMENT in labels,
    )


def object_in(line: bytes) -> dict[str, Any]:
    """The JSON object in a line of a stream; empty if there is none."""
    try:
        value = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def says_port_taken(words: str) -> bool:
    return _PORT_TAKEN.search(words) is not None


def version_of(text: str) -> tuple[int, int]:
    """``v1.41`` or ``1.41`` as numbers; (0, 0) for anything else."""
    match = re.fullmatch(r"v?(\d{1,6})\.(\d{1,6})", text)
    return (int(match[1]), int(match[2])) if match else (0, 0)


def is_podman(version: Mapping[str, Any]) -> bool:
    """Whether that is what answers to ``version``."""
    return any(component.get("Name") == "Podman Engine" for component in version.get("Components") or ())


Sign = tuple[ContainerState, bool, int | None, bool | None]
"""State, whether it is paused, exit code, and whether the health check fails; None: nothing is said of one.

Podman's list never says anything of it, and Docker's not while a container is paused. One that has a health check is
then inspected for every list.
"""


@dataclass(frozen=True, slots=True)
class Detail:
    """What only an inspection tells. It holds as long as the list says the same as then, which is its ``sign``."""

    sign: Sign
    started_at_s: float
    finished_at_s: float
    reason: str
    anonymous_volumes: tuple[tuple[str, str], ...]
    """Where they are mounted, and their names; sorted."""
    pid: int
    """Of its program, as the engine's host sees it; 0 if it does not run."""
    ended_before_s: float = 0.0
    """When the run before this one ended; 0 if that is not known. The engine forgets it when this one ends."""
    warning: str = ""
    pre_stop: tuple[Mapping[str, Any], ...] = ()
    """What its label of that name says."""
    inferred_health: Health | None = None
    """Replaces the engine's status, which a pause has made wrong. It may change without an event or a new sign."""

    def following(self, before: Detail | None) -> Detail:
        """With what was known ``before`` of the same run."""
        is_same_run = before is not None and before.started_at_s == self.started_at_s
        return replace(self, ended_before_s=before.ended_before_s) if before is not None and is_same_run else self


def first_line_s(started_at_s: float, detail: Detail | None) -> float:
    """When the run that started then may have begun to write: a guess, for one that somebody else has started.

    The engine notes a start a while after the program has begun: on a busy host a long while, in which the run before
    this one has ended long ago, too.
    """
    if detail is not None and detail.started_at_s == started_at_s and detail.ended_before_s:
        return (detail.ended_before_s + started_at_s) / 2
    return started_at_s - STARTING_S


@dataclass(frozen=True, slots=True)
class Summary:
    """One entry of ``containers/json``, for a container that Gary started."""

    id: str
    name: str
    labels: Labels
    state: ContainerState
    health: Health
    exit_code: int | None
    ports: tuple[PublishedPort, ...]
    is_paused: bool = False

    @property
    def sign(self) -> Sign:
        is_failing = None if self.health is Health.NONE else self.health is Health.UNHEALTHY
        return self.state, self.is_paused, self.exit_code, is_failing

    def container(self, detail: Detail) -> Container:
        return Container(
            id=self.id,
            name=self.name,
            labels=self.labels,
            state=self.state,
            health=detail.inferred_health or self.health,
            exit_code=self.exit_code,
            reason=detail.reason,
            started_at_s=detail.started_at_s,
            finished_at_s=detail.finished_at_s,
            ports=self.ports,
            anonymous_volumes=tuple(name for _, name in detail.anonymous_volumes),
            warning=detail.warning,
            is_paused=self.is_paused,
        )


def summary_of(entry: Mapping[str, Any]) -> Summary | None:
    """Read one list entry. None: not Gary's. Raises one of ``MALFORMED`` for what is no entry."""
    labels = labels_of(entry["Labels"], entry["Names"])
    if labels is None:
        return None
    state = _STATES.get(entry["State"], ContainerState.EXITED)
    status = str(entry.get("Status", ""))
    health, code = _HEALTH.search(status), _EXIT_CODE.search(status)
    return Summary(
        id=str(entry["Id"]),
        name=entry["Labels"][LABEL_NAME],
        labels=labels,
        state=state,
        health=Health(health[1]) if health and state is ContainerState.RUNNING else Health.NONE,
        exit_code=int(code[1]) if code and state is ContainerState.EXITED else None,
        ports=_sorted_ports(
            [
                _published(port["PrivatePort"], port["Type"], port.get("IP"), port["PublicPort"])
                for port in entry.get("Ports") or ()
                if port.get("PublicPort")
            ]
            + _host_network_ports(entry["Labels"])
        ),
        is_paused=entry["State"] == "paused",
    )


def inspected(body: Mapping[str, Any], known: Mapping[str, Detail] | None = None) -> tuple[Summary, Detail] | None:
    """Read an inspection. None: not Gary's. ``known``: earlier results, by id. Raises like ``summary_of``."""
    labels = labels_of(body["Config"].get("Labels"), [body["Name"]])
    if labels is None:
        return None
    told = body["State"]
    state = _STATES.get(told["Status"], ContainerState.EXITED)
    health = docker_health.reported(body) if state is ContainerState.RUNNING else Health.NONE
    published = (body.get("NetworkSettings") or {}).get("Ports") or {}
    ports = [
        _published(number, protocol or "tcp", host.get("HostIp"), host["HostPort"])
        for port, hosts in published.items()
        for number, _, protocol in [port.partition("/")]
        for host in hosts or ()
    ]
    summary = Summary(
        id=str(body["Id"]),
        name=body["Config"]["Labels"][LABEL_NAME],
        labels=labels,
        state=state,
        health=health,
        exit_code=int(told["ExitCode"]) if state is ContainerState.EXITED else None,
        ports=_sorted_ports(ports + _host_network_ports(body["Config"]["Labels"])),
        is_paused=told["Status"] == "paused",
    )
    started_at_s, finished_at_s = seconds_of(told.get("StartedAt")), seconds_of(told.get("FinishedAt"))
    before = (known or {}).get(summary.id)
    last = before.inferred_health if before is not None and before.started_at_s == started_at_s else None
    inferred = docker_health.inferred(body, last) if state is ContainerState.RUNNING else None
    detail = Detail(
        sign=summary.sign,
        started_at_s=started_at_s,
        finished_at_s=finished_at_s,
        reason="" if inferred else _reason(body, summary),
        anonymous_volumes=tuple(sorted(anonymous_mounts(body).items())),
        pid=int(told.get("Pid") or 0),
        ended_before_s=finished_at_s if finished_at_s < started_at_s else 0.0,
        warning=_discarded(body),
        pre_stop=tuple(json.loads(body["Config"]["Labels"].get(pre_stop_label(summary.name)) or "[]")),
        inferred_health=inferred,
    )
    return summary, detail


def is_anonymous(volume: str) -> bool:
    """Whether an engine would give such a name to a volume that needs none."""
    return _ANONYMOUS_VOLUME.fullmatch(volume) is not None


def anonymous_mounts(body: Mapping[str, Any]) -> dict[str, str]:
    """The anonymous volumes that a listed or inspected container may write to: names by where they are mounted."""
    return {
        normpath(mount["Destination"]): str(mount["Name"])
        for mount in body.get("Mounts") or ()
        if mount.get("Type") == "volume" and mount.get("RW") and is_anonymous(str(mount.get("Name")))
    }


def _reason(body: Mapping[str, Any], summary: Summary) -> str:
    told = body["State"]
    if summary.state is ContainerState.EXITED and told.get("OOMKilled"):
        return "it was killed because it needed more memory than it may have"
    if summary.state is not ContainerState.RUNNING:
        return in_short(str(told.get("Error") or ""))
    return docker_health.failure(body) if summary.health is Health.UNHEALTHY else ""


def _published(port: int | str, protocol: str, host_ip: str | None, host_port: int | str) -> PublishedPort:
    """Podman names no address when it means every one."""
    return PublishedPort(int(port), str(protocol), str(host_ip or "0.0.0.0"), int(host_port))


def _host_network_ports(labels: Mapping[str, str]) -> list[PublishedPort]:
    ports = []
    for port in labels.get(LABEL_PORTS, "").split(","):
        number, _, protocol = port.partition("/")
        if number.isdecimal() and protocol:
            ports.append(PublishedPort(int(number), protocol, "0.0.0.0", int(number)))
    return ports


def _sorted_ports(ports: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
    """In order, and without the IPv6 half of a port that is published on every address."""
    everywhere = {(port.container_port, port.protocol, port.host_port) for port in ports if port.host_ip == "0.0.0.0"}
    kept = {
        port
        for port in ports
        if port.host_ip != "::" or (port.container_port, port.protocol, port.host_port) not in everywhere
    }
    return tuple(sorted(kept, key=lambda port: (port.container_port, port.protocol, port.host_ip, port.host_port)))


def seconds_of(text: object) -> float:
    """The engine's RFC 3339 time as seconds since 1970; 0 for the year 1, which is how it writes never."""
    if not isinstance(text, str) or not text or text.startswith("0001-"):
        return 0.0
    return datetime.fromisoformat(text).timestamp()


def _is_frame(data: bytes) -> bool:
    """Whether a frame may begin with ``data``."""
    return data[:1] <= b"\x03" and not data[1:4].strip(b"\0")


class LogFrames:
    """Takes the bytes of the engine's log stream apart: 8 bytes of header (stream, 3 zeros, length) and the data.

    Data is given on as it comes, so nothing but a header is ever kept. A stream that Gary does not know (the engine's
    own messages) counts as stderr. What a container writes to a terminal comes without headers, and is its stdout: no
    program begins with the zeros of one.
    """

    def __init__(self) -> None:
        self._has_frames: bool | None = None
        self._header = b""
        self._stream = ""
        self._left = 0

    def feed(self, data: bytes) -> list[LogChunk]:
        if self._has_frames is None:
            self._header, data = b"", self._header + data
            if len(data) < _FRAME_HEADER_BYTES and _is_frame(data):
                self._header = data
                return []
            self._has_frames = _is_frame(data)
        if not self._has_frames:
            return [LogChunk("stdout", data)] if data else []
        chunks: list[LogChunk] = []
        while data:
            if not self._left:
                missing = _FRAME_HEADER_BYTES - len(self._header)
                self._header, data = self._header + data[:missing], data[missing:]
                if len(self._header) == _FRAME_HEADER_BYTES:
                    self._stream = _STREAMS.get(self._header[0], "stderr")
                    self._left = int.from_bytes(self._header[4:], "big")
                    self._header = b""
                continue
            part, data = data[: self._left], data[self._left :]
            self._left -= len(part)
            chunks.append(LogChunk(self._stream, part))
        return chunks
