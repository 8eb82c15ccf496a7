"""The table of all Compose keys: what each supported key means in Gary, and why each other key is rejected.

The parser treats a key that is not listed here as unknown, and never ignores one silently.
``docs/reference/compose.md`` is generated from this table.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from gary.compose.errors import ErrorKind, Problems
from gary.compose.tree import Entry, Table
from gary.spec.settings import SETTINGS


@dataclass(frozen=True, slots=True)
class Honoured:
    """A Compose key that Gary supports.

    ``meaning`` documents whatever the Compose specification does not make obvious.
    """

    meaning: str


@dataclass(frozen=True, slots=True)
class Refused:
    """A Compose key that Gary rejects. ``reason`` is the error message, without a final period. ``hint`` suggests a
    fix.
    """

    reason: str
    hint: str = "Remove the key"
    kind: ErrorKind = ErrorKind.UNSUPPORTED


Rule = Honoured | Refused

_VALUE: Final[Mapping[str, Rule]] = {
    "file": Honoured("The file that contains the value. `gary deploy` reads it, relative to the Compose file."),
    "environment": Honoured(
        "The variable that contains the value, from the environment of `gary deploy` or from `.env`."
    ),
    "content": Honoured("The value itself, with variables interpolated. Compose accepts this key only for configs."),
    "external": Honoured(
        "The value is stored in the cluster, under `name` or else the key, and is shared by all applications "
        "that use it."
    ),
    "name": Honoured(
        "The name of an external value. Ignored otherwise, because the value belongs to this application."
    ),
    "labels": Honoured("Ignored: the value is not stored in a container engine."),
    "template_driver": Refused("templates in secrets and configs are not supported", "Use content with variables"),
}
_SECRET_DRIVER = Refused(
    "secret drivers are not supported: they are plugins for Swarm managers",
    "Use external, and store the value with gary secret set",
)
_ADDRESS = Refused(
    "this address setting is not supported: Gary assigns container addresses",
    "Use the service name, or add a name under aliases",
)
_IGNORED_IPAM = Honoured("Ignored, with a warning: each node gets a part of the subnet and its own gateway.")


def _passed_on(section: str) -> dict[str, Rule]:
    """Return the rules for the engine pass-through keys under ``section`` of a service; "" means the service itself."""
    rows = ((*key.rpartition("."), setting) for key, setting in SETTINGS.items())
    return {name: Honoured(setting.note) for under, _, name, setting in rows if under == section}


TOP: Final = ""
SERVICE: Final = "services.*"
BUILD: Final = "services.*.build"
DEPLOY: Final = "services.*.deploy"
RESOURCES: Final = "services.*.deploy.resources"
LIMITS: Final = "services.*.deploy.resources.limits"
RESERVATIONS: Final = "services.*.deploy.resources.reservations"
RESTART_POLICY: Final = "services.*.deploy.restart_policy"
PLACEMENT: Final = "services.*.deploy.placement"
UPDATE_CONFIG: Final = "services.*.deploy.update_config"
ROLLBACK_CONFIG: Final = "services.*.deploy.rollback_config"
PREFERENCE: Final = "services.*.deploy.placement.preferences[]"
DEVICE_REQUEST: Final = "services.*.deploy.resources.reservations.devices[]"
INCLUDE: Final = "include[]"
EXTENDS: Final = "services.*.extends"
MOUNT_VOLUME: Final = "services.*.volumes[].volume"
HOOK: Final = "services.*.post_start[]"
BLKIO: Final = "services.*.blkio_config"
HEALTHCHECK: Final = "services.*.healthcheck"
DEPENDENCY: Final = "services.*.depends_on.*"
LOGGING: Final = "services.*.logging"
ENV_FILE: Final = "services.*.env_file[]"
PORT: Final = "services.*.ports[]"
MOUNT: Final = "services.*.volumes[]"
MOUNT_BIND: Final = "services.*.volumes[].bind"
MOUNT_TMPFS: Final = "services.*.volumes[].tmpfs"
VOLUME: Final = "volumes.*"
SECRET: Final = "secrets.*"
CONFIG: Final = "configs.*"
FILE: Final = "services.*.secrets[]"
NETWORK: Final = "networks.*"
NETWORK_IPAM: Final = "networks.*.ipam"
IPAM_CONFIG: Final = "networks.*.ipam.config[]"
SERVICE_NETWORK: Final = "services.*.networks.*"
X_GARY: Final = "x-gary"
SERVICE_X_GARY: Final = "services.*.x-gary"

KEYS: Final[Mapping[str, Mapping[str, Rule]]] = {
    TOP: {
        "name": Honoured(
            "The application's name, unless `--name` or `COMPOSE_PROJECT_NAME` overrides it. Default: derived from "
            "the name of the file's directory, as in Compose."
        ),
        "services": Honoured(
            "At least one service is required. Names may contain letters, digits, `_`, `-` and `.`. Gary's commands "
            "use them in lower case, with `-` in place of `.`. The name `witness` is reserved."
        ),
        "version": Honoured("Obsolete and ignored, with a warning, as in Compose."),
        "volumes": Honoured("Named volumes. Each is stored on the node that runs the container, and never moves."),
        "x-gary": Honoured("Gary-specific settings for the application."),
        "networks": Honoured(
            "Private networks, which span all nodes. A service that lists no networks joins `default`, which does "
            "not have to be declared."
        ),
        "secrets": Honoured(
            "Values that are sent to the nodes that run the services that use them. They are mounted from memory."
        ),
        "configs": Honoured("Like `secrets`, but mounted from disk."),
        "include": Honoured(
            "Other Compose files, whose services, volumes and networks become part of this application."
        ),
        "models": Refused("models are not supported: Gary only runs containers", "Run the model as a service"),
    },
    INCLUDE: {
        "path": Honoured("A file, or a list of files that are merged."),
        "project_directory": Honoured("Default: the directory of the first file."),
        "env_file": Honoured("Default: `.env` in the project directory."),
    },
    X_GARY: {
        "resilience": Honoured(
            "How many live nodes store a copy of the application's spec and state: 1 to 128, default 3."
        ),
        "same_everywhere": Honoured(
            "Volumes and directories, including their subdirectories, that have the same contents on every node, "
            "such as network storage. Writing to them does not tie a service to one node."
        ),
        "runtime": Refused(
            "this key belongs to a service, not to the top-level x-gary",
            "Put it under x-gary of each service",
            ErrorKind.OTHER,
        ),
        "partition": Refused(
            "this key belongs to a service, not to the top-level x-gary",
            "Put it under x-gary of each service",
            ErrorKind.OTHER,
        ),
    },
    VOLUME: {
        "name": Honoured("The volume's name in the engine. Default: a name that begins with the application's name."),
        "external": Honoured(
            "The volume must already exist on the node; Gary does not create it. Its name in the engine is `name`, "
            "or else the key."
        ),
        "driver": Honoured(
            "Default: `local`. The driver must be installed on the node. If it gives all nodes the same data, list "
            "the volume in `x-gary.same_everywhere`."
        ),
        "driver_opts": Honoured(
            "A volume with `type` `nfs`, `nfs4`, `cifs` or `smb3` is the same on every node, so it does not tie a "
            "service to one node. Gary does not use an existing volume that has different options."
        ),
        "labels": Honoured("Set when the volume is created."),
    },
    SECRET: {**_VALUE, "driver": _SECRET_DRIVER, "driver_opts": _SECRET_DRIVER},
    CONFIG: _VALUE,
    FILE: {
        "source": Honoured(""),
        "target": Honoured(
            "An absolute path, or a path relative to `/run/secrets` (to `/` for a config). Default: the name."
        ),
        "uid": Honoured("A number; default 0."),
        "gid": Honoured("A number; default 0."),
        "mode": Honoured(
            "Default: `0444`, which becomes `0555` if the source file is executable. The mount is read-only."
        ),
    },
    NETWORK: {
        "name": Honoured(
            "Shares the network with all applications that use the same name. Gary creates it if it does not exist."
        ),
        "external": Honoured("Like `name`. Without `name`, the key is used as the name."),
        "internal": Honoured("Blocks all traffic from the network to the outside."),
        "driver": Honoured(
            "`bridge` and `overlay` are equivalent. A plugin's name is treated the same, with a warning. `macvlan`, "
            "`ipvlan`, `host` and `none` are rejected."
        ),
        "driver_opts": Honoured(
            "Ignored. Gary warns about unknown options, and rejects options that would restrict access."
        ),
        "attachable": Honoured("Ignored: only the services of Gary applications can join a private network."),
        "labels": Honoured("Ignored: Gary sets its own labels on the networks that it creates in engines."),
        "enable_ipv4": Honoured("Only `true` is supported."),
        "enable_ipv6": Honoured("`true` is ignored, with a warning: private networks are IPv4 only."),
        "ipam": Honoured(""),
    },
    NETWORK_IPAM: {
        "driver": Honoured("Only `default` is supported."),
        "config": Honoured("One IPv4 range. IPv6 ranges are ignored, with a warning. Default: Gary chooses a range."),
        "options": _IGNORED_IPAM,
    },
    IPAM_CONFIG: {
        "subnet": Honoured(
            "A private IPv4 range from /12 to /25. A /24 is enough for 13 nodes. A node that already uses these "
            "addresses for something else does not run the network's services."
        ),
        "gateway": _IGNORED_IPAM,
        "ip_range": _IGNORED_IPAM,
        "aux_addresses": _IGNORED_IPAM,
    },
    SERVICE: {
        "image": Honoured(
            "Resolved to a fixed image once per deploy. Default with `build`: `APP-SERVICE`. Not needed for the "
            "`process` runtime."
        ),
        "command": Honoured(
            "A string is split as in a shell. An empty value keeps the image's command unless `entrypoint` is set, "
            "as in Docker Compose."
        ),
        "entrypoint": Honoured("A string is split as in a shell. An empty value clears the image's entrypoint."),
        "environment": Honoured(
            "A map or list. A name without a value takes its value from the environment of `gary deploy`."
        ),
        "env_file": Honoured("Read by `gary deploy`, relative to the Compose file. `environment` takes precedence."),
        "labels": Honoured("Container labels. Labels that begin with `gary.` are reserved."),
        "ports": Honoured(
            "Without a host port, the engine chooses one. With a host port, each node runs at most one replica."
        ),
        "expose": Honoured("As in Compose: it documents ports and does not publish them."),
        "volumes": Honoured(
            "Bind mounts, named volumes and tmpfs, in short or long syntax. Named volumes must be declared. An "
            "absolute path must exist on the node, and `gary deploy` uploads the files at a relative path. Modes: "
            "`ro`, `rw`, `z`, `Z`, `nocopy` and the propagation modes. `cached`, `delegated` and `consistent` have "
            "no effect on Linux."
        ),
        "network_mode": Honoured(
            "`bridge` (default), `host`, `none` or `service:NAME`. `default` means `bridge`. With `service:NAME`, "
            "each container runs on the same node as a container of that service, shares its network, and restarts "
            "when that container restarts. `container:NAME` refers to the service in this file with that "
            "`container_name`."
        ),
        "networks": Honoured(
            "A list or map. The containers join these private networks and can resolve the services in them by name. "
            "Only nodes with private networking enabled run the service."
        ),
        "links": Honoured(
            "`SERVICE` or `SERVICE:NAME`. This service can also resolve the other service by that name. A link does "
            "not imply `depends_on`. Only nodes with private networking enabled run the service."
        ),
        "container_name": Honoured(
            "An additional DNS name for the service in its private networks, covering all replicas. Gary chooses the "
            "actual container names in the engine."
        ),
        "hostname": Honoured(
            "The host name of each container, and an additional DNS name for the service in its private networks. "
            "With a template, the name belongs to that container only. Templates: `{{.Node.Hostname}}`, `.Node.ID`, "
            "`.Service.Name`, `.Service.ID`, `.Task.Slot` (starting at 1), `.Task.Name`, `.Task.ID`."
        ),
        "domainname": Honoured("`HOSTNAME.DOMAINNAME` resolves in the application's private networks."),
        "extra_hosts": Honoured(
            "A map or list, with `=` or `:` as the separator. `host-gateway` is the node that runs the container."
        ),
        "dns": Honoured("DNS servers for names outside the private networks."),
        "dns_search": Honoured(""),
        "dns_opt": Honoured(""),
        "user": Honoured(""),
        "working_dir": Honoured("An absolute path."),
        "healthcheck": Honoured(
            "Decides when a replica is healthy. Without a health check, a replica is healthy once it has run for "
            "a short time."
        ),
        "restart": Honoured(
            "`no`, `always`, `on-failure[:n]` or `unless-stopped` (same as `always`). Default: `always`."
        ),
        "stop_grace_period": Honoured("Default 10s."),
        "stop_signal": Honoured(""),
        "init": Honoured("`false` is the same as omitting the key: the engine's default applies."),
        "read_only": Honoured(""),
        "cap_add": Honoured(""),
        "cap_drop": Honoured(""),
        "cpus": Honoured("Same as `deploy.resources.limits.cpus`. If both are set, they must agree."),
        "mem_limit": Honoured("Same as `deploy.resources.limits.memory`. If both are set, they must agree."),
        "shm_size": Honoured(
            "The size of `/dev/shm`, such as `128m`. Default: the engine's default, which is 64m for Docker. All "
            "nodes of the application must run Gary 0.2 or later."
        ),
        "mem_reservation": Honoured(
            "Same as `deploy.resources.reservations.memory`. If both are set, they must agree."
        ),
        "pids_limit": Honoured("Same as `deploy.resources.limits.pids`. If both are set, they must agree."),
        "scale": Honoured("Same as `deploy.replicas`. If both are set, they must agree."),
        "profiles": Honoured(
            "A service with profiles is skipped, with a warning, unless one of them is active. `--profile`, or else "
            "`COMPOSE_PROFILES`, activates profiles, and `*` activates all."
        ),
        "pull_policy": Honoured(
            "`missing`, `never`, `always` or `build`. `daily`, `weekly`, `every_…` and `refresh` are treated as "
            "`always`. By default, each deploy resolves the tag again or builds the image."
        ),
        "tmpfs": Honoured("A string or a list of `TARGET[:OPTIONS]`. The engine validates the options."),
        "logging": Honoured(""),
        "ulimits": Honoured(""),
        "security_opt": Honoured("`gary deploy` reads a seccomp profile, relative to the Compose file."),
        "sysctls": Honoured(""),
        "devices": Honoured("The devices must exist on the node. Use placement constraints to select such a node."),
        "group_add": Honoured(""),
        "privileged": Honoured(""),
        "tty": Honoured("Allocates a terminal. No client is attached to it; `gary logs` shows its output."),
        "stdin_open": Honoured("Keeps standard input open. No client is attached to it."),
        "runtime": Honoured(
            "An OCI runtime that the node's engine has, such as `runsc`. This is unrelated to `x-gary.runtime`."
        ),
        "pid": Honoured("Only `host` is supported."),
        "ipc": Honoured("`host`, `private`, `shareable` or `none`."),
        "deploy": Honoured(""),
        "x-gary": Honoured("Gary-specific settings for the service."),
        "attach": Honoured("Ignored: `gary deploy` does not show logs."),
        "blkio_config": Honoured(""),
        "build": Honoured(
            "A build context or a mapping. `gary deploy` builds the image where you run it, and the image is "
            "copied to the nodes."
        ),
        "cgroup": Honoured("`host` or `private`."),
        "configs": Honoured("Like `secrets`, with the same keys. Default target: `/NAME`."),
        "credential_spec": Refused("this key is for Windows containers, and Gary runs on Linux", kind=ErrorKind.OTHER),
        "depends_on": Honoured(
            "A list or map. A replica waits for these services, on any node, before its first start and before an "
            "update. A replica that replaces one on a failed host does not wait."
        ),
        "develop": Honoured("Ignored: it configures `docker compose watch`."),
        "device_cgroup_rules": Honoured(""),
        "extends": Honoured("Copies the settings of another service, from this file or from another one."),
        "external_links": Refused(
            "cannot link to containers of other applications, which may run on any node",
            "Put both services in a network with the same name, and use the service name",
            ErrorKind.OTHER,
        ),
        "gpus": Honoured("`all`, or a list like `deploy.resources.reservations.devices`."),
        "label_file": Honoured("Read by `gary deploy`, relative to the Compose file. `labels` takes precedence."),
        "mac_address": Honoured(
            "The container's MAC address in its first network, in name order. The address is visible only on the "
            "container's node and must be unique there."
        ),
        "models": Refused("models are not supported: Gary only runs containers", "Run the model as a service"),
        "platform": Honoured("Uses the image for this platform, and runs the service on nodes of this platform."),
        "post_start": Honoured(
            "Commands that run after each start, with a timeout of two minutes. If one fails, the start fails."
        ),
        "pre_stop": Honoured(
            "Commands that run before Gary stops a container, within `stop_grace_period`. The container is stopped "
            "even if one fails."
        ),
        "provider": Refused(
            "cannot use a provider, which is a Compose plugin that runs on a single machine",
            "Run the provider yourself, and pass its results in environment",
            ErrorKind.OTHER,
        ),
        "pull_refresh_after": Honoured("Ignored: `pull_policy: refresh` is treated as `always`."),
        "secrets": Honoured("Short or long syntax. A changed value replaces the containers, like any other update."),
        "use_api_socket": Refused(
            "cannot share the API socket: that would copy one machine's credentials to the containers",
            "Mount /var/run/docker.sock with volumes; that gives the container root access to its host",
            ErrorKind.OTHER,
        ),
        "userns_mode": Honoured(""),
        "uts": Honoured("Only `host` is supported."),
        "volumes_from": Honoured(
            "Mounts the named volumes and bind mounts of another service in this file. Volumes that only its image "
            "declares are not included."
        ),
        **_passed_on(""),
    },
    BUILD: {
        "context": Honoured("A directory or the URL of a Git repository. Default: the Compose file's directory."),
        "dockerfile": Honoured("Relative to the context."),
        "dockerfile_inline": Honoured(""),
        "args": Honoured("A name without a value takes its value from the environment of `gary deploy`."),
        "platforms": Honoured(
            "Only the listed platforms that some node can run are built. Default: the platforms of the nodes."
        ),
        "additional_contexts": Honoured("Needs buildx and an engine newer than Docker 20.10."),
        **dict.fromkeys(("cache_to", "entitlements", "privileged", "ssh"), Honoured("Needs buildx.")),
        **dict.fromkeys(
            ("provenance", "sbom"), Honoured("Needs buildx. Attestations stay in the engine that built the image.")
        ),
        **dict.fromkeys(("cache_from", "extra_hosts", "labels", "network", "no_cache", "pull"), Honoured("")),
        **dict.fromkeys(("shm_size", "target", "ulimits"), Honoured("")),
        "tags": Honoured("Additional tags in the engine that builds the image."),
        "isolation": Honoured("No effect on Linux."),
        "secrets": Honoured(
            "Needs buildx. `target` is the secret's id in the Dockerfile. Build secrets stay on the machine that "
            "builds."
        ),
    },
    EXTENDS: {
        "service": Honoured(""),
        "file": Honoured("Default: the current file."),
    },
    HOOK: {
        "command": Honoured(""),
        "user": Honoured(""),
        "privileged": Honoured(""),
        "working_dir": Honoured(""),
        "environment": Honoured(""),
    },
    BLKIO: _passed_on("blkio_config"),
    LOGGING: {
        "driver": Honoured(
            "Default: the engine's default driver. `gary logs` shows the logs that the engine can read back from "
            "the driver."
        ),
        "options": Honoured(""),
    },
    DEPENDENCY: {
        "condition": Honoured(
            "`service_started` (default), `service_healthy` or `service_completed_successfully`. "
            'The last one makes the awaited service default to `restart: "no"`.'
        ),
        "required": Honoured(
            "`false`: do not wait if the service is skipped by its profiles, fails, or is held for an unreachable node."
        ),
        "restart": Honoured(
            "`true`: when a deploy or `gary restart` replaces that service's containers, it replaces this service's "
            "too."
        ),
    },
    SERVICE_NETWORK: {
        "aliases": Honoured("Additional DNS names for the service in this network."),
        "priority": Honoured("Ignored: a container is attached to all of its networks when it starts."),
        "gw_priority": Honoured(
            "Ignored: every network that is not internal routes outbound traffic through the node."
        ),
        "ipv4_address": Honoured(
            "The address at which other containers reach the service. It must be in the network's `subnet`. The "
            "service's containers have their own addresses, and send traffic from those."
        ),
        "ipv6_address": _ADDRESS,
        "link_local_ips": _ADDRESS,
        "mac_address": Refused("a MAC address per network is not supported", "Set mac_address on the service"),
        "driver_opts": Refused(
            "driver options per service are not supported: Gary attaches containers to networks itself"
        ),
        "interface_name": Refused("interface names are not supported: the engine names the interfaces"),
    },
    SERVICE_X_GARY: {
        "runtime": Honoured(
            "The runtime that a node needs to run the service: `docker` (default), `process` or `any`."
        ),
        "partition": Honoured(
            "What happens to the replicas on a node that fails or is unreachable. `heal` replaces them on other "
            "nodes, and `hold` waits for the node to return. Default: `hold` if the service writes to named volumes "
            "or bind mounts, otherwise `heal`."
        ),
        "entries": Honoured(
            "Constraints, written as in `placement`, that select the nodes that listen on the ports with `mode: "
            "ingress`. These nodes become members of the deployment. Default: all members listen."
        ),
        "share_data": Honoured(
            "`true`: all replicas use the same volumes and directories, so they run on one node. By default, each "
            "replica has its own."
        ),
        "resilience": Refused(
            "this key belongs to the application, not to a service",
            "Move it to the top-level x-gary section",
            ErrorKind.OTHER,
        ),
        "same_everywhere": Refused(
            "this key belongs to the application, not to a service",
            "Move it to the top-level x-gary section",
            ErrorKind.OTHER,
        ),
    },
    ENV_FILE: {
        "path": Honoured(""),
        "required": Honoured("`false`: the file may be missing."),
        "format": Honoured("`raw`: values are used literally, including quotes and `$`."),
    },
    PORT: {
        "target": Honoured("A port or a range."),
        "published": Honoured(
            "A port or a range. A range must be as long as the `target` range; for a single `target`, the engine "
            "picks one port from it. Default: any free port."
        ),
        "host_ip": Honoured(""),
        "protocol": Honoured("`tcp` (default), `udp` or `sctp`."),
        "mode": Honoured(
            "`host` (the default in Gary): the port is open on each replica's node. `ingress`: every member of the "
            "deployment listens on the port and forwards to the replicas. `ingress` needs nodes with private "
            "networking enabled."
        ),
        "name": Honoured("Ignored, as in Compose."),
        "app_protocol": Honoured("Ignored, as in Compose."),
    },
    MOUNT: {
        "type": Honoured("`bind`, `volume` or `tmpfs`."),
        "source": Honoured("Relative paths and `~` are resolved by `gary deploy`."),
        "target": Honoured("An absolute path."),
        "read_only": Honoured(""),
        "bind": Honoured(""),
        "tmpfs": Honoured(""),
        "volume": Honoured(""),
        "consistency": Honoured("No effect on Linux."),
        "image": Refused("image mounts are not supported", "Use a job to copy the files into a volume"),
    },
    MOUNT_BIND: {
        "create_host_path": Honoured(
            "`true`: a missing directory is created at each start. By default, only the source of a writable "
            "relative bind mount is created. The short syntax creates an absolute path "
            "[once](../operating/data.md#absolute-paths)."
        ),
        "selinux": Honoured(""),
        "propagation": Honoured(""),
        "recursive": Honoured("`readonly` needs Docker 25 or later."),
    },
    MOUNT_VOLUME: {
        "nocopy": Honoured(""),
        "subpath": Honoured("Needs Docker 26 or later."),
        "labels": Honoured("Set when the volume is created."),
    },
    MOUNT_TMPFS: {
        "size": Honoured("Default: no limit."),
        "mode": Honoured("Octal if it begins with 0, such as `01777`."),
    },
    HEALTHCHECK: {
        "test": Honoured("A string runs in a shell. A list must begin with `CMD`, `CMD-SHELL` or `NONE`."),
        "interval": Honoured("Default 30s. Without `test`, the default is the image's value."),
        "timeout": Honoured("Default 30s. Without `test`, the default is the image's value."),
        "retries": Honoured(
            "Default 3. Without `test`, the default is the image's value. 0 also uses the image's value."
        ),
        "start_period": Honoured("Default 0s."),
        "start_interval": Honoured("Default: the engine's default."),
        "disable": Honoured("Same as `test: [NONE]`. It overrides `test`."),
    },
    DEPLOY: {
        "mode": Honoured(
            "`replicated` (default), or `global` for one replica on every node that satisfies the constraints. With "
            "`replicated-job` and `global-job`, a container that exits successfully is not restarted."
        ),
        "replicas": Honoured("0 to 10000, default 1."),
        "resources": Honoured(""),
        "restart_policy": Honoured("A more detailed form of `restart`. If both are set, this one takes precedence."),
        "placement": Honoured(""),
        "update_config": Honoured(""),
        "labels": Honoured("Service labels. They are stored with the service and are not set on its containers."),
        "endpoint_mode": Honoured(
            "What the service name resolves to in private networks: a fixed virtual IP address with `vip` (default), "
            "or the addresses of the healthy replicas with `dnsrr`."
        ),
        "rollback_config": Honoured("How a failed update is rolled back."),
    },
    RESOURCES: {
        "limits": Honoured("The most resources that a container may use."),
        "reservations": Honoured("The resources that must be free on a node to run a replica."),
    },
    LIMITS: {"cpus": Honoured(""), "memory": Honoured(""), "pids": Honoured("")},
    RESERVATIONS: {
        "cpus": Honoured(""),
        "memory": Honoured(""),
        "devices": Honoured(
            "Devices that the node's engine selects, such as GPUs. Gary does not track how many are in use."
        ),
        "generic_resources": Refused(
            "generic resources are not supported: Gary tracks only CPUs and memory",
            "Use devices, with constraints and max_replicas_per_node",
        ),
    },
    RESTART_POLICY: {
        "condition": Honoured("`none`, `on-failure` or `any` (default)."),
        "delay": Honoured(
            "The delay before the first restart; default 1s. It doubles with each consecutive failure, up to 5m. A "
            "delay above 5m stays constant."
        ),
        "max_attempts": Honoured("The maximum number of restarts. Default 0: no limit."),
        "window": Honoured(
            "The restart count for `max_attempts` is reset once the container has run without failure for this long. "
            "Default 0s: it is never reset."
        ),
    },
    PLACEMENT: {
        "constraints": Honoured(
            "`node.labels.NAME`, `node.id`, `node.hostname` (the node's name), `node.platform.os`, "
            "`node.platform.arch` or `engine.labels.NAME`, with `==` or `!=`. Every node satisfies any constraint on "
            "`node.role`. Unlike in Swarm, label values, ids and host names are case-sensitive."
        ),
        "max_replicas_per_node": Honoured("Default 0: no limit."),
        "preferences": Honoured(""),
    },
    UPDATE_CONFIG: {
        "parallelism": Honoured(
            "How many replicas an update may take down at a time. Default 1; 0 updates all at once."
        ),
        "delay": Honoured("The time to wait between groups of replicas; default 0s."),
        "failure_action": Honoured("`pause` (default), `continue` or `rollback`."),
        "max_failure_ratio": Honoured("The fraction of replicas that may fail before the update fails; default 0."),
        "monitor": Honoured("How long each new container is monitored for failure; default 0s."),
        "order": Honoured("`stop-first` (default) or `start-first`."),
    },
    ROLLBACK_CONFIG: {
        "parallelism": Honoured("Same as in `update_config`."),
        "delay": Honoured("Same as in `update_config`."),
        "max_failure_ratio": Honoured("Same as in `update_config`."),
        "monitor": Honoured("Same as in `update_config`."),
        "order": Honoured("Same as in `update_config`."),
        "failure_action": Honoured("`pause` (default) or `continue`. `rollback` means `pause`, as in Swarm."),
    },
    PREFERENCE: {
        "spread": Honoured("A label such as `node.labels.rack`. Replicas are spread over its values."),
    },
    DEVICE_REQUEST: {
        "driver": Honoured(""),
        "count": Honoured("A number, or `all` (default)."),
        "device_ids": Honoured("An alternative to `count`."),
        "capabilities": Honoured("For example, `[gpu]`."),
        "options": Honoured(""),
    },
}


def honoured(table: Table, scope: str, problems: Problems) -> dict[str, Entry]:
    """Return the entries of ``table`` that Gary supports in ``scope``.

    Rejected and unknown keys are recorded as errors. Extension keys (``x-``) are skipped.
    """
    rules = KEYS[scope]
    kept = {}
    for key, entry in table.entries.items():
        rule = rules.get(key)
        if isinstance(rule, Honoured):
            kept[key] = entry
        elif rule is not None:
            problems.add(entry.place, rule.reason, rule.hint, kind=rule.kind)
        elif not key.startswith("x-") or scope in (X_GARY, SERVICE_X_GARY):
            close = difflib.get_close_matches(key[:64], rules, 1)
            where = f"under {table.place.key[:64]}" if table.place.key else "at the top level"
            problems.add(
                entry.place,
                f"unknown key {where}",
                f"Did you mean {close[0]}?" if close else "",
                kind=ErrorKind.UNKNOWN_KEY,
            )
    return kept
