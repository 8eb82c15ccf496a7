"""Converts a service's spec into Docker API requests, and parses the engine's containers and events.

No IO, so every field of a spec can be tested without an engine. ``runtime`` sends the requests. The code targets API
1.41 (Docker 20.10), newer engines, and Podman's Docker-compatible API.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import Enum, auto
from posixpath import normpath
from typing import Any, Final

from gary.model.identity import is_one_off
from gary.runtime.base import (
    Container,
    ContainerState,
    Health,
    Labels,
    PublishedPort,
    StartRequest,
    is_helper_volume,
    unread_reason,
)
from gary.runtime.docker import health as docker_health
from gary.runtime.docker import mounts
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.networks import private_ids
from gary.runtime.errors import StartRefused
from gary.runtime.redaction import Confidential, log_values
from gary.spec import Device, DeviceRequest, Healthcheck, Hook, Port, Service
from gary.spec.engine_settings import SETTINGS, Kind
from gary.spec.engine_versions import api_need, lack_of_api
from gary.spec.model import SettingValue
from gary.text.untrusted_json import parse_json_object

LABEL_NAME: Final = "gary.name"
"""Label with the container's name. It exposes containers that only inherited Gary's labels via ``docker commit``."""
LABEL_DEPLOYMENT: Final = "gary.deployment"
LABEL_SLOT: Final = "gary.slot"
LABEL_NODE: Final = "gary.node"
LABEL_WIRING: Final = "gary.wiring"
LABEL_LIMITS: Final = "gary.limits"
"""Label with the requested resource limits. The engine warns about a discarded limit only once, at creation."""
LABEL_PORTS: Final = "gary.ports"
"""Label with the service's ports under ``network_mode: host``, where the engine reports no published ports.

In other modes the label is set to an empty string, to override a value that the image inherited from another container.
"""

EVENTS: Final = {
    "type": ["container"],
    "event": [
        "start",
        "kill",
        "die",
        "died",
        "oom",
        "pause",
        "unpause",
        "destroy",
        "remove",
        "rename",
        "health_status",
    ],
}
"""Filter for the engine events that can change a container's state. It omits the events of each health check run.

Podman sends ``died`` and ``remove`` instead of ``die`` and ``destroy``. Podman cannot filter by a label's key alone, so
``event_of`` checks the labels.
"""

_NOT_STOPPING: Final = (None, "1", "9", "10", "12")
"""The signals of ``kill`` events that begin no orderly stop: unknown, SIGHUP, SIGKILL, SIGUSR1 and SIGUSR2."""

MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError)
"""The exceptions that parsing a malformed engine response can raise."""
STARTING_S: Final = 0.1
_ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")
_LIMITS: Final = {"memory": "Memory", "pids": "PidsLimit"}
"""The resource limits that an engine may discard. An unsupported CPU limit causes an error instead."""
_UNMASKED: Final = frozenset({"systempaths=unconfined", "systempaths:unconfined"})
"""A ``security_opt`` value that the Docker CLI implements itself. The engine does not know it."""
_RESERVATION_BYTES_MIN: Final = 6 << 20
"""The smallest memory reservation that Docker accepts."""
_PORT_TAKEN: Final = re.compile(r"port is already allocated|address already in use|proxy already running")
_BROKEN: Final = re.compile(
    r"(?i)no such container|network \S+ not found|unable to find network|rw ?layer"
    r"|overlay2?/.*no such file|id already in use|(?:task|container) \S+ already exists"
)
_HEALTH: Final = re.compile(r"\((?:health: )?(starting|healthy|unhealthy)\)")
_EXIT_CODE: Final = re.compile(r"\((-?\d+)\)")
_STATES: Final = {
    "created": ContainerState.CREATED,
    "running": ContainerState.RUNNING,
    "paused": ContainerState.RUNNING,
    "restarting": ContainerState.RUNNING,
    "stopping": ContainerState.RUNNING,  # Podman's state during the stop grace period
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


def _public_labels(request: StartRequest) -> dict[str, str]:
    """The documented labels, for the user's own tools. Gary never reads them, because a container may lack them."""
    service, _, replica = request.labels.slot.partition("/")
    return {"gary.application": request.application, "gary.service": service, "gary.replica": replica}


def labels_of(found: object, names: Iterable[object]) -> Labels | None:
    """Parse Gary's labels on a container. Return None if Gary does not manage the container.

    ``names`` are all of the container's names; it has several if others link to it. A container that the user has
    renamed no longer counts as managed by Gary.
    """
    if not isinstance(found, Mapping) or found.get(LABEL_NAME) not in [str(name).lstrip("/") for name in names]:
        return None
    values = [found.get(f"gary.{part}") for part in ("deployment", "slot", "generation", "fingerprint", "node")]
    valid = [value for value in values if isinstance(value, str) and value]
    return Labels(*[*valid, str(found.get(LABEL_WIRING) or "")]) if len(valid) == len(values) else None


def configuration(request: StartRequest, api_version: tuple[int, int]) -> dict[str, Any]:
    """Return the request body of ``containers/create``.

    Raises ``StartRefused`` for settings that this engine would silently ignore.
    """
    service = request.service
    refused = _unsupported_reason(service, api_version)
    if refused:
        raise StartRefused(refused)
    on_host = service.network_mode == "host"
    labels = {**dict(service.labels), **engine_labels(request.name, request.labels), **_public_labels(request)}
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
        "Hostname": service.hostname or request.hostname or None,
        "Domainname": service.domainname or None,
        "Tty": service.tty or None,
        "OpenStdin": service.stdin_open or None,
        "StdinOnce": (service.stdin_open and is_one_off(request.labels.slot)) or None,
        "Healthcheck": service.healthcheck and _healthcheck(service.healthcheck, service.healthcheck_defaults),
    }
    body.update({key: value for key, value in optional.items() if value is not None})
    return body


def _unsupported_reason(service: Service, api_version: tuple[int, int]) -> str:
    if service.unread:
        return unread_reason(service)
    if not service.image:
        return "the service has no image"
    if service.network_mode == "none" and service.ports:
        return "ports cannot be published with network_mode: none"
    if service.network_mode == "host":
        moved = [port for port in service.ports if port.host not in (None, port.container) or port.host_ip]
        if moved:
            return f"port {moved[0].container} cannot be mapped to another host port or address with network_mode: host"
    return lack_of_api(api_need(service), api_version)


def executions(hooks: Sequence[Hook]) -> list[dict[str, Any]]:
    """Convert hooks to request bodies for the engine's ``exec`` endpoint."""
    return [
        {
            "Cmd": list(hook.command),
            "User": hook.user,
            "Privileged": hook.privileged,
            "WorkingDir": hook.working_dir,
            "Env": [f"{name}={value}" for name, value in hook.environment],
        }
        for hook in hooks
    ]


def pre_stop_label(name: str) -> str:
    """Return the key of the label that stores the ``pre_stop`` hooks of the container ``name``.

    They are stored there because the service's spec may be gone when the container stops. The key contains the name so
    that a container cannot inherit hooks from its image's labels.
    """
    return f"gary.pre_stop.{name}"


def _host_configuration(request: StartRequest) -> dict[str, Any]:
    service, limits = request.service, request.service.resources
    body: dict[str, Any] = {
        "NetworkMode": service.network_mode,
        "RestartPolicy": {"Name": "no"},
        "ReadonlyRootfs": service.read_only,
        **mounts.configuration(service.mounts, request.application),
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
        "DeviceRequests": [_device_request(wanted) for wanted in service.device_requests],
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
    # With an empty type, the engine applies the options to its default log driver.
    is_configured = service.log_driver or service.log_options
    return {"Type": service.log_driver, "Config": dict(service.log_options)} if is_configured else {}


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


def _healthcheck(check: Healthcheck, exceptions: Sequence[str]) -> dict[str, Any]:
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
    # The engine takes from the image's health check what the service does not set.
    for key, field in (("Interval", "interval_s"), ("Timeout", "timeout_s"), ("Retries", "retries")):
        if getattr(check, field) == getattr(Healthcheck(), field) and (field in exceptions) == bool(check.test):
            del body[key]
    return {**body, "Test": list(check.test)} if check.test else body


def is_path_missing_error(message: str) -> bool:
    return "no such file or directory" in message or "not a directory" in message


def is_name_conflict_error(message: str) -> bool:
    return "name" in message and "already in use" in message


def is_image_missing_error(message: str) -> bool:
    return any(part in message.lower() for part in ("no such image", "image not known", "the specified platform"))


def tagged(image: str) -> str:
    """Append ``:latest`` to an image name that has no tag or digest. Otherwise the engine would pull all tags."""
    last = image.rpartition("/")[2]
    return image if ":" in last or "@" in last else f"{image}:latest"


def is_removal_in_progress_error(message: str) -> bool:
    return "removal of container" in message and "in progress" in message


def log_error_message(message: str) -> str:
    """Convert the engine's error for a log request into a message for the user."""
    if "does not support reading" in message or "cannot read logs" in message:
        return (
            "its log driver does not support reading; look at the driver's destination, or set logging.driver to "
            "json-file"
        )
    return shorten_error(message)


def warning_in(created: Mapping[str, Any]) -> str:
    """Return the warnings in a ``containers/create`` response as one message, or an empty string if there are none."""
    warnings = " ".join(str(warning) for warning in created.get("Warnings") or ())
    return f"the engine warns: {shorten_error(warnings)}" if warnings else ""


def _discarded(body: Mapping[str, Any]) -> str:
    """Return a warning if the engine discarded a container's memory or pids limit, or else an empty string."""
    requested = str(body["Config"]["Labels"].get(LABEL_LIMITS)).split(",")
    lacking = " and ".join(
        limit for limit, key in _LIMITS.items() if limit in requested and not body["HostConfig"].get(key)
    )
    return (
        f"the engine discarded the container's {lacking} limit; run 'docker info' on the host to see why"
        if lacking
        else ""
    )


def progress_error(line: bytes) -> str:
    """Return the error in one line of a pull's progress stream. Empty if it has no error or is not JSON."""
    progress = parse_json_object(line)
    return str(progress.get("error") or "")


class ExitCause(Enum):
    """What has ended a container: its ``PROGRAM`` without any signal from the engine, or a client's ``STOP``."""

    UNKNOWN = auto()
    PROGRAM = auto()
    STOP = auto()


@dataclass(frozen=True, slots=True)
class EngineEvent:
    """A container event from the engine. Podman before 4.3 omits the labels when a container exits.

    ``ended``: the container has exited, or has got a signal to stop. A server closes its ports then.
    """

    container_id: str
    ended: bool
    has_our_label: bool
    action: str = ""
    time_s: float = 0.0


def event_of(line: bytes) -> EngineEvent:
    """Parse one line of the engine's event stream. An invalid line gives an event with an empty container id."""
    event = parse_json_object(line)
    actor = event.get("Actor")
    if not isinstance(actor, dict):
        return EngineEvent("", ended=False, has_our_label=False)
    labels = actor.get("Attributes")
    signal = labels.get("signal") if isinstance(labels, dict) else None
    is_stopping = event.get("Action") == "kill" and signal not in _NOT_STOPPING
    return EngineEvent(
        container_id=str(actor.get("ID") or ""),
        ended=event.get("Action") in ("die", "died") or is_stopping,
        has_our_label=isinstance(labels, dict) and LABEL_DEPLOYMENT in labels,
        action=str(event.get("Action")),
        time_s=time_s if isinstance(time_s := event.get("time"), int) else 0.0,
    )


def is_port_in_use_error(message: str) -> bool:
    return _PORT_TAKEN.search(message) is not None


def is_broken_container_error(message: str) -> bool:
    """Whether the engine has lost the container's files, state or network, so that only a new container can start."""
    return _BROKEN.search(message) is not None


CacheKey = tuple[ContainerState, bool, int | None, bool | None]
"""The listed values that show whether a container changed: state, paused, exit code, and whether it is unhealthy.

The last is None if the listing has no health status. Podman never lists one, and Docker omits it during a pause. A
container with a health check is then inspected on every listing.
"""


@dataclass(frozen=True, slots=True)
class Detail:
    """Container details that need an inspection. They are cached for as long as the listing shows the same ``sign``."""

    sign: CacheKey
    started_at_s: float
    finished_at_s: float
    reason: str
    anonymous_volumes: tuple[tuple[str, str], ...]
    """Sorted pairs of mount path and volume name."""
    pid: int
    """The pid of the container's main process on the engine's host, or 0 if it is not running."""
    ended_before_s: float = 0.0
    """When the container's previous run exited, or 0 if unknown. The engine overwrites this time at the next exit."""
    warning: str = ""
    pre_stop: tuple[Mapping[str, Any], ...] = ()
    """The ``pre_stop`` hooks, read from the container's label."""
    inferred_health: Health | None = None
    """Overrides the engine's health status, which is wrong after a pause. It can change without an event or new
    ``sign``.
    """
    exposed: tuple[str, ...] = ()
    hostname: str = ""
    network_owner: str = ""
    command: tuple[str, ...] = ()
    has_writable_mounts: bool = False
    exit_cause: ExitCause | None = None
    signalled_at_s: float = 0.0
    """None until the engine's events have been read."""
    has_helper_volume: bool = False

    def following(self, before: Detail | None) -> Detail:
        """Return these details with ``ended_before_s`` copied from an earlier inspection of the same container run."""
        is_same_run = before is not None and before.started_at_s == self.started_at_s
        return replace(self, ended_before_s=before.ended_before_s) if before is not None and is_same_run else self


def first_line_s(started_at_s: float, detail: Detail | None) -> float:
    """Estimate the timestamp of the first log line of a container run that this runtime object did not start.

    The engine records the start time after the program has begun to run. On a busy host that delay is long, but so is
    the gap since the previous run, so the middle of that gap is used if it is known.
    """
    if detail is not None and detail.started_at_s == started_at_s and detail.ended_before_s:
        return (detail.ended_before_s + started_at_s) / 2
    return started_at_s - STARTING_S


@dataclass(frozen=True, slots=True)
class Summary:
    """One parsed entry of the engine's container list (``containers/json``), for a container that Gary manages."""

    id: str
    name: str
    labels: Labels
    state: ContainerState
    health: Health
    exit_code: int | None
    ports: tuple[PublishedPort, ...]
    is_paused: bool = False
    networks: tuple[str, ...] = ()

    @property
    def sign(self) -> CacheKey:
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
            anonymous_targets=tuple(target for target, _ in detail.anonymous_volumes),
            has_helper_volume=detail.has_helper_volume,
            warning=detail.warning,
            is_paused=self.is_paused,
            exposed=detail.exposed,
            hostname=detail.hostname,
            network_owner=detail.network_owner,
            command=detail.command,
            networks=self.networks,
        )


def summary_of(entry: Mapping[str, Any]) -> Summary | None:
    """Parse an entry of the container list. Return None if Gary does not manage the container.

    Raises one of ``MALFORMED`` for an invalid entry.
    """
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
        networks=private_ids(entry),
    )


def inspected(body: Mapping[str, Any], known: Mapping[str, Detail] | None = None) -> tuple[Summary, Detail] | None:
    """Parse ``docker inspect`` output. Return None if Gary does not manage the container.

    ``known`` has the details from earlier inspections, by container id. Raises one of ``MALFORMED`` for invalid input.
    """
    labels = labels_of(body["Config"].get("Labels"), [body["Name"]])
    if labels is None:
        return None
    raw_state = body["State"]
    state = _STATES.get(raw_state["Status"], ContainerState.EXITED)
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
        exit_code=int(raw_state["ExitCode"]) if state is ContainerState.EXITED else None,
        ports=_sorted_ports(ports + _host_network_ports(body["Config"]["Labels"])),
        is_paused=raw_state["Status"] == "paused",
        networks=private_ids(body),
    )
    started_at_s, finished_at_s = seconds_of(raw_state.get("StartedAt")), seconds_of(raw_state.get("FinishedAt"))
    before = (known or {}).get(summary.id)
    last = before.inferred_health if before is not None and before.started_at_s == started_at_s else None
    inferred = docker_health.inferred(body, last) if state is ContainerState.RUNNING else None
    detail = Detail(
        sign=summary.sign,
        started_at_s=started_at_s,
        finished_at_s=finished_at_s,
        reason="" if inferred else _reason(body, summary),
        anonymous_volumes=tuple(sorted(anonymous_mounts(body).items())),
        has_helper_volume=any(is_helper_volume(str(mount.get("Name"))) for mount in body.get("Mounts") or ()),
        pid=int(raw_state.get("Pid") or 0),
        ended_before_s=finished_at_s if finished_at_s < started_at_s else 0.0,
        warning=_discarded(body),
        pre_stop=tuple(json.loads(body["Config"]["Labels"].get(pre_stop_label(summary.name)) or "[]")),
        inferred_health=inferred,
        exposed=tuple(sorted(map(str, body["Config"].get("ExposedPorts") or ()))),
        hostname=str(body["Config"].get("Hostname") or ""),
        network_owner=_namespace_owner(body.get("HostConfig") or {}),
        command=command_of(body),
        has_writable_mounts=any(mount.get("RW") for mount in body.get("Mounts") or ()),
    )
    return summary, detail


def command_of(body: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the program and the arguments of an inspected container."""
    return tuple(map(str, (body.get("Path"), *(body.get("Args") or ()))))


def is_anonymous(volume: str) -> bool:
    """Whether a volume name has the form of an anonymous volume's name: 64 hexadecimal digits."""
    return _ANONYMOUS_VOLUME.fullmatch(volume) is not None


def anonymous_mounts(body: Mapping[str, Any]) -> dict[str, str]:
    """Return the writable anonymous volumes of a listed or inspected container, as a map from mount path to name."""
    return {
        normpath(mount["Destination"]): str(mount["Name"])
        for mount in body.get("Mounts") or ()
        if mount.get("Type") == "volume" and mount.get("RW") and is_anonymous(str(mount.get("Name")))
    }


def _reason(body: Mapping[str, Any], summary: Summary) -> str:
    raw_state = body["State"]
    if summary.state is ContainerState.EXITED and raw_state.get("OOMKilled"):
        return "the container was killed because it ran out of memory"
    if summary.state is not ContainerState.RUNNING:
        return shorten_error(str(raw_state["Error"]), _confidential(body)) if raw_state.get("Error") else ""
    return docker_health.failure(body, _confidential(body)) if summary.health is Health.UNHEALTHY else ""


def _confidential(body: Mapping[str, Any]) -> Confidential:
    config, log = body["Config"], (body.get("HostConfig") or {}).get("LogConfig") or {}
    test = (config.get("Healthcheck") or {}).get("Test") or ()
    variables = (str(entry).partition("=")[2] for entry in config.get("Env") or ())
    paths = (mount.get(key) for mount in body.get("Mounts") or () for key in ("Source", "Destination"))
    return Confidential.of(
        (command_of(body), tuple(map(str, test[1:]))),
        (*variables, *log_values((str(name), str(value)) for name, value in (log.get("Config") or {}).items())),
        (*paths, *(config.get("ExposedPorts") or ())),
    )


def _published(port: int | str, protocol: str, host_ip: str | None, host_port: int | str) -> PublishedPort:
    """Build a ``PublishedPort``. Podman reports an empty host address for ``0.0.0.0``."""
    return PublishedPort(int(port), str(protocol), str(host_ip or "0.0.0.0"), int(host_port))


def _host_network_ports(labels: Mapping[str, str]) -> list[PublishedPort]:
    ports = []
    for port in labels.get(LABEL_PORTS, "").split(","):
        number, _, protocol = port.partition("/")
        if number.isdecimal() and protocol:
            ports.append(PublishedPort(int(number), protocol, "0.0.0.0", int(number)))
    return ports


def _sorted_ports(ports: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
    """Sort published ports, and drop the ``::`` duplicate of each port that is also published on ``0.0.0.0``."""
    everywhere = {(port.container_port, port.protocol, port.host_port) for port in ports if port.host_ip == "0.0.0.0"}
    kept = {
        port
        for port in ports
        if port.host_ip != "::" or (port.container_port, port.protocol, port.host_port) not in everywhere
    }
    return tuple(sorted(kept, key=lambda port: (port.container_port, port.protocol, port.host_ip, port.host_port)))


def seconds_of(text: object) -> float:
    """Convert an RFC 3339 timestamp to Unix time. Return 0 for the year 1, which the engine uses for "never"."""
    if not isinstance(text, str) or not text or text.startswith("0001-"):
        return 0.0
    return datetime.fromisoformat(text).timestamp()


def _namespace_owner(host_config: Mapping[str, Any]) -> str:
    modes = (str(host_config.get(key) or "") for key in ("NetworkMode", "PidMode", "IpcMode"))
    return max(mode.partition("container:")[2] for mode in modes)
