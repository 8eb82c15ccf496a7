"""Every key of the Compose specification: honoured, with what it means here, or refused, with the reason and a way out.

This table decides: what it does not list is no key, and nothing is ignored in silence. ``docs/reference/compose.md`` is
made from it.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from gary.compose.errors import Problems
from gary.compose.tree import Entry, Table
from gary.spec.settings import SETTINGS


@dataclass(frozen=True, slots=True)
class Honoured:
    """``meaning``: what Gary does with it, as far as that is not plain from the Compose specification."""

    meaning: str


@dataclass(frozen=True, slots=True)
class Refused:
    """``reason``: a sentence without subject and full stop; ``hint``: what to do instead."""

    reason: str
    hint: str = "Remove the key"


Rule = Honoured | Refused

_VALUE: Final[Mapping[str, Rule]] = {
    "file": Honoured("Read by `gary deploy`, relative to the file."),
    "environment": Honoured("The name of a variable of `gary deploy`, or of `.env`."),
    "content": Honoured("The value itself; variables in it are replaced. Compose takes it for configs only."),
    "external": Honoured("The cluster has the value, under `name` or else the key, for all applications that use it."),
    "name": Honoured("Of an external one. Else no effect: the value belongs to this application."),
    "labels": Honoured("No effect: no engine keeps it."),
    "template_driver": Refused("is not supported: Gary fills in no templates", "Use content, with variables"),
}
_SECRET_DRIVER = Refused(
    "is not supported: it names a plug-in of Swarm's managers", "Use external, and gary secret set"
)
_ADDRESS = Refused(
    "is not supported: Gary chooses the addresses of containers", "Use the service's name, or a name under aliases"
)
_PARTS = Honoured("No effect, with a warning: each node takes a part of the subnet, with a gateway of its own.")


def _passed_on(section: str) -> dict[str, Rule]:
    """The rows of ``SETTINGS`` under a key of a service; empty: under the service itself."""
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
            "The application's name, unless `--name` or `COMPOSE_PROJECT_NAME` gives one. Default: the name of the "
            "file's directory, as Compose makes it."
        ),
        "services": Honoured(
            "At least one. Names: letters, digits, `_`, `-`, `.`; in Gary's commands they are in lower case, with `-`"
            " for `.`. `witness` is Gary's own."
        ),
        "version": Honoured("No effect, as in Compose, which calls it obsolete; Gary warns."),
        "volumes": Honoured("The named volumes; each lives on the node that runs the container, and does not move."),
        "x-gary": Honoured("Gary's own settings of the application."),
        "networks": Honoured(
            "The private networks, which span all nodes. Services that name none are in the one called `default`, "
            "which needs no mention."
        ),
        "secrets": Honoured("Values that go where the services go that use them. Containers get them from memory."),
        "configs": Honoured("As `secrets`, but containers get them from the disk."),
        "include": Honoured(
            "Other Compose files, whose services, volumes and networks become part of this application."
        ),
        "models": Refused("is not supported: Gary runs containers only", "Run the model as a service"),
    },
    INCLUDE: {
        "path": Honoured("A file, or a list of files that are merged."),
        "project_directory": Honoured("Default: that of the first file."),
        "env_file": Honoured("Default: `.env` in that directory."),
    },
    X_GARY: {
        "resilience": Honoured("How many live nodes shall hold the application's document; 1 to 128, default 3."),
        "same_everywhere": Honoured(
            "Volumes and directories that every node has alike, such as network storage, with all that lies in them: "
            "a service that writes there is bound to no node."
        ),
        "runtime": Refused("belongs to a service", "Put it under x-gary of each service"),
        "partition": Refused("belongs to a service", "Put it under x-gary of each service"),
    },
    VOLUME: {
        "name": Honoured("The volume's name in the engine, instead of one that begins with the application's name."),
        "external": Honoured(
            "The volume's name in the engine is `name`, or the key. It has to be on the node; Gary does not make it."
        ),
        "driver": Honoured(
            "Default: `local`. The node must have it. If it gives all nodes the same data, say so in "
            "`x-gary.same_everywhere`."
        ),
        "driver_opts": Honoured(
            "With `type` `nfs`, `nfs4`, `cifs` or `smb3` the volume is the same on every node, and binds no service "
            "to one. A volume that is there with other options is not used."
        ),
        "labels": Honoured("Given to the volume when it is made."),
    },
    SECRET: {**_VALUE, "driver": _SECRET_DRIVER, "driver_opts": _SECRET_DRIVER},
    CONFIG: _VALUE,
    FILE: {
        "source": Honoured(""),
        "target": Honoured("Absolute, or below `/run/secrets`; for a config below `/`. Default: the name."),
        "uid": Honoured("A number; default 0."),
        "gid": Honoured("A number; default 0."),
        "mode": Honoured("Default `0444`, which is `0555` for a file that is executable. It is mounted read-only."),
    },
    NETWORK: {
        "name": Honoured(
            "The network is one that applications share: all those that name it so. It is made if it is missing."
        ),
        "external": Honoured("As `name`, with the key as the name if there is no `name`."),
        "internal": Honoured("Nothing in the network reaches the world outside."),
        "driver": Honoured(
            "`bridge` and `overlay` mean the same here; so does a plug-in's name, with a warning. Not `macvlan`, "
            "`ipvlan`, `host`, `none`."
        ),
        "driver_opts": Honoured(
            "No effect; Gary warns of those that it does not know, and refuses those that would shut something off."
        ),
        "attachable": Honoured("No effect: only services of applications can be in a private network."),
        "labels": Honoured("No effect: the networks that Gary makes in engines have its own labels."),
        "enable_ipv4": Honoured("`true` only."),
        "enable_ipv6": Honoured("`true` has no effect, with a warning: private networks have IPv4 only."),
        "ipam": Honoured(""),
    },
    NETWORK_IPAM: {
        "driver": Honoured("`default` only."),
        "config": Honoured("One IPv4 range; those of IPv6 have no effect, with a warning. Without it Gary chooses."),
        "options": _PARTS,
    },
    IPAM_CONFIG: {
        "subnet": Honoured(
            "Private IPv4 addresses, a /12 to /25. A /24 has room for 13 nodes. Nodes that use them otherwise decline."
        ),
        "gateway": _PARTS,
        "ip_range": _PARTS,
        "aux_addresses": _PARTS,
    },
    SERVICE: {
        "image": Honoured("Resolved once for each deploy. Default with `build`: `APP-SERVICE`. A process needs none."),
        "command": Honoured(
            "Text is split as a shell does. Empty leaves the image's own unless there is an `entrypoint`, as with "
            "Docker Compose."
        ),
        "entrypoint": Honoured("Text is split as a shell does; empty clears the image's own."),
        "environment": Honoured("Map or list. A name without a value is taken from the environment of `gary deploy`."),
        "env_file": Honoured("Read by `gary deploy`, relative to the file; `environment` wins."),
        "labels": Honoured("Labels of the container. `gary.*` are Gary's own."),
        "ports": Honoured("Without a host port the engine chooses one. With one, a node runs one replica at most."),
        "expose": Honoured("As in Compose; it tells, and opens nothing."),
        "volumes": Honoured(
            "Bind mounts, named volumes, tmpfs; short and long syntax. Named ones must be declared; an absolute path "
            "must exist on the node, and what lies at a relative one goes along. "
            "Modes: `ro`, `rw`, `z`, `Z`, `nocopy` and those of propagation; "
            "`cached`, `delegated` and `consistent` have no effect on Linux."
        ),
        "network_mode": Honoured(
            "`bridge` (default), `host`, `none` or `service:NAME`. `default` means `bridge`. With `service:NAME` each"
            " container runs beside one of that service, uses its network, and starts anew when that one has. "
            "`container:NAME` means the service of this file with that `container_name`."
        ),
        "networks": Honoured(
            "List or map. The containers are in these private networks, and find the services there by their names. "
            "Only nodes that have private networks run them."
        ),
        "links": Honoured(
            "`SERVICE` or `SERVICE:NAME`: this service finds the other one by that name, too. It waits for none. "
            "Only nodes that have private networks run it."
        ),
        "container_name": Honoured(
            "A further name of the service in its private networks; it stands for all replicas. "
            "In the engine containers have names that Gary gives them."
        ),
        "hostname": Honoured(
            "What each container calls itself, and a further name of the service in its private networks. With a "
            "template it is a name of that container alone: `{{.Node.Hostname}}`, `.Node.ID`, `.Service.Name`, "
            "`.Service.ID`, `.Task.Slot` (from 1), `.Task.Name`, `.Task.ID`."
        ),
        "domainname": Honoured("`HOSTNAME.DOMAINNAME` resolves in the application's private networks."),
        "extra_hosts": Honoured("Map or list, with `=` or `:`. `host-gateway` is the node that runs the container."),
        "dns": Honoured("Name servers for what is no name in a private network."),
        "dns_search": Honoured(""),
        "dns_opt": Honoured(""),
        "user": Honoured(""),
        "working_dir": Honoured("An absolute path."),
        "healthcheck": Honoured("Decides when a replica is healthy; without one it is when it has run for a moment."),
        "restart": Honoured("`no`, `always`, `on-failure[:n]`, `unless-stopped` (as `always`). Default: `always`."),
        "stop_grace_period": Honoured("Default 10s."),
        "stop_signal": Honoured(""),
        "init": Honoured("`false` is as if nothing were said: the engine's default counts."),
        "read_only": Honoured(""),
        "cap_add": Honoured(""),
        "cap_drop": Honoured(""),
        "cpus": Honoured("As `deploy.resources.limits.cpus`; both must agree."),
        "mem_limit": Honoured("As `deploy.resources.limits.memory`; both must agree."),
        "shm_size": Honoured(
            "The size of `/dev/shm`, such as `128m`. Default: the engine's, which is 64m with Docker. "
            "The application's nodes must all have Gary 0.2 or later."
        ),
        "mem_reservation": Honoured("As `deploy.resources.reservations.memory`; both must agree."),
        "pids_limit": Honoured("As `deploy.resources.limits.pids`; both must agree."),
        "scale": Honoured("As `deploy.replicas`; both must agree."),
        "profiles": Honoured(
            "A service with profiles is left out, with a warning, unless `--profile` or else `COMPOSE_PROFILES` names"
            " one of them, or is `*`."
        ),
        "pull_policy": Honoured(
            "Without it each deploy resolves the tag anew, or builds. `missing`, `never`, `always` or `build`; "
            "`daily`, `weekly`, `every_…` and `refresh` count as `always`."
        ),
        "tmpfs": Honoured("Text or list of `TARGET[:OPTIONS]`. The engine judges the options."),
        "logging": Honoured(""),
        "ulimits": Honoured(""),
        "security_opt": Honoured("A seccomp profile is read by `gary deploy`, relative to the file."),
        "sysctls": Honoured(""),
        "devices": Honoured("They must exist on the node; constraints choose one that has them."),
        "group_add": Honoured(""),
        "privileged": Honoured(""),
        "tty": Honoured(
            "The program has a terminal. Nobody is attached to it; `gary logs` shows what is written there."
        ),
        "stdin_open": Honoured("The program's standard input stays open. Nobody is attached to it."),
        "runtime": Honoured(
            "One that the node's engine has, such as `runsc`. What Gary itself calls so is in `x-gary`."
        ),
        "pid": Honoured("`host` only."),
        "ipc": Honoured("`host`, `private`, `shareable` or `none`."),
        "deploy": Honoured(""),
        "x-gary": Honoured("Gary's own settings of the service."),
        "attach": Honoured("No effect: `gary deploy` shows no logs."),
        "blkio_config": Honoured(""),
        "build": Honoured("A context, or a mapping. `gary deploy` builds where it is given, and the image travels."),
        "cgroup": Honoured("`host` or `private`."),
        "configs": Honoured("As `secrets`, with the same keys. Default target: `/NAME`."),
        "credential_spec": Refused("is for Windows, and Gary runs on Linux"),
        "depends_on": Honoured(
            "List or map. A replica waits for these services, wherever they run, before its first start and before an "
            "update. One that replaces a dead host's does not wait."
        ),
        "develop": Honoured("No effect: it is for `docker compose watch`."),
        "device_cgroup_rules": Honoured(""),
        "extends": Honoured("The service begins as a copy of another one, of this file or of another."),
        "external_links": Refused(
            "names containers of other applications, which may run anywhere",
            "Put both services into a network with the same name, and use the service's name",
        ),
        "gpus": Honoured("`all`, or a list as under `deploy.resources.reservations.devices`."),
        "label_file": Honoured("Read by `gary deploy`, relative to the file; `labels` wins."),
        "mac_address": Honoured(
            "Of the container in its first network, by name. It is seen on its node only, where no other container "
            "may have it."
        ),
        "models": Refused("is not supported: Gary runs containers only", "Run the model as a service"),
        "platform": Honoured("The image for this platform is used, on nodes of this platform."),
        "post_start": Honoured("Run after each start, within two minutes. If one fails, the start has failed."),
        "pre_stop": Honoured(
            "Run before Gary stops a container, as a part of `stop_grace_period`. It is stopped even if one fails."
        ),
        "provider": Refused(
            "runs a plug-in of Compose on one machine", "Run it yourself, and pass its results in environment"
        ),
        "pull_refresh_after": Honoured("No effect: `pull_policy: refresh` counts as `always`."),
        "secrets": Honoured("Short and long syntax. A changed value replaces the containers, as any update does."),
        "use_api_socket": Refused(
            "would hand out the credentials of one machine",
            "Mount /var/run/docker.sock with volumes; that gives the container root access to its host",
        ),
        "userns_mode": Honoured(""),
        "uts": Honoured("`host`."),
        "volumes_from": Honoured(
            "The named volumes and bind mounts of another service of this file; not those that only its image declares."
        ),
        **_passed_on(""),
    },
    BUILD: {
        "context": Honoured("A directory, or the address of a Git repository. Default: the file's directory."),
        "dockerfile": Honoured("Relative to the context."),
        "dockerfile_inline": Honoured(""),
        "args": Honoured("A name without a value is taken from the environment of `gary deploy`."),
        "platforms": Honoured("Those of them are built that a node can run. Default: those of the nodes."),
        "additional_contexts": Honoured("Needs buildx, and an engine later than Docker 20.10."),
        **dict.fromkeys(("cache_to", "entitlements", "privileged", "ssh"), Honoured("Needs buildx.")),
        **dict.fromkeys(("provenance", "sbom"), Honoured("Needs buildx. Attestations stay in the engine that built.")),
        **dict.fromkeys(("cache_from", "extra_hosts", "labels", "network", "no_cache", "pull"), Honoured("")),
        **dict.fromkeys(("shm_size", "target", "ulimits"), Honoured("")),
        "tags": Honoured("Further names in the engine that built."),
        "isolation": Honoured("No effect on Linux."),
        "secrets": Honoured("Needs buildx. `target` is the id in the Dockerfile. They stay where the build is."),
    },
    EXTENDS: {
        "service": Honoured(""),
        "file": Honoured("Default: this one."),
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
        "driver": Honoured("Default: the engine's. `gary logs` shows what the engine can read of it."),
        "options": Honoured(""),
    },
    DEPENDENCY: {
        "condition": Honoured(
            "`service_started` (default), `service_healthy` or `service_completed_successfully`. With the last one "
            'the default of that service is `restart: "no"`.'
        ),
        "required": Honoured("`false`: no waiting for a service that is left out, fails or is held."),
        "restart": Honoured(
            "`true`: a deploy or `gary restart` that replaces that service's containers replaces this one's, too."
        ),
    },
    SERVICE_NETWORK: {
        "aliases": Honoured("Further names of the service in this network."),
        "priority": Honoured("No effect: containers are in all their networks when they start."),
        "gw_priority": Honoured("No effect: all networks that are not internal lead outside by way of the node."),
        "ipv4_address": Honoured(
            "The address at which others reach the service, in the network's `subnet`. "
            "Its containers have, and send from, addresses of their own."
        ),
        "ipv6_address": _ADDRESS,
        "link_local_ips": _ADDRESS,
        "mac_address": Refused("is not supported for each network", "Put mac_address under the service"),
        "driver_opts": Refused("is not supported: containers are in networks as Gary puts them there"),
        "interface_name": Refused("is not supported: the engine names interfaces"),
    },
    SERVICE_X_GARY: {
        "runtime": Honoured("`docker` (default), `process` or `any`: what a node must have to run it."),
        "partition": Honoured(
            "`heal`: replicas whose node fails or cannot be seen are replaced; `hold`: their places are kept for it. "
            "Default: `hold` if the service writes to named volumes or bind mounts, else `heal`."
        ),
        "entries": Honoured(
            "Constraints, as under `placement`. The nodes that meet them answer at the ports with `mode: ingress`, "
            "and become members for that. Default: all members answer."
        ),
        "share_data": Honoured(
            "`true`: all replicas use the same volumes and directories, and so run on one node. Else each has its own."
        ),
        "resilience": Refused("belongs to the whole application", "Put it under x-gary at the top of the file"),
        "same_everywhere": Refused("belongs to the whole application", "Put it under x-gary at the top of the file"),
    },
    ENV_FILE: {
        "path": Honoured(""),
        "required": Honoured("`false`: the file may be missing."),
        "format": Honoured("`raw`: values are taken as they stand, with quotes and `$`."),
    },
    PORT: {
        "target": Honoured("A port or a range."),
        "published": Honoured("A port, or a range: of equal length, or for the engine to choose from. Default: any."),
        "host_ip": Honoured(""),
        "protocol": Honoured("`tcp` (default), `udp` or `sctp`."),
        "mode": Honoured(
            "`host` (default here): the node of each replica answers. `ingress`: every member answers, for whichever "
            "replicas there are; only nodes that have private networks run them."
        ),
        "name": Honoured("No effect, as in Compose."),
        "app_protocol": Honoured("No effect, as in Compose."),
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
        "image": Refused("is not supported: images cannot be mounted", "Let a job copy the files into a volume"),
    },
    MOUNT_BIND: {
        "create_host_path": Honoured(
            "`true`: a missing directory is created at each start. Default: only a relative one that is writable. "
            "The short syntax creates an absolute one [once](../operating/data.md#absolute-paths)."
        ),
        "selinux": Honoured(""),
        "propagation": Honoured(""),
        "recursive": Honoured("`readonly` needs Docker 25 or later."),
    },
    MOUNT_VOLUME: {
        "nocopy": Honoured(""),
        "subpath": Honoured("Needs Docker 26 or later."),
        "labels": Honoured("Given to the volume when it is made."),
    },
    MOUNT_TMPFS: {
        "size": Honoured("Default: no limit."),
        "mode": Honoured("Octal if it begins with 0, such as `01777`."),
    },
    HEALTHCHECK: {
        "test": Honoured("Text runs in a shell; a list begins with `CMD`, `CMD-SHELL` or `NONE`."),
        "interval": Honoured("Default 30s; without `test`, the image's."),
        "timeout": Honoured("Default 30s; without `test`, the image's."),
        "retries": Honoured("Default 3; without `test`, the image's. 0: the image's."),
        "start_period": Honoured("Default 0s."),
        "start_interval": Honoured("Default: the engine's."),
        "disable": Honoured("As `test: [NONE]`, whatever `test` says."),
    },
    DEPLOY: {
        "mode": Honoured(
            "`replicated` (default), or `global`: one on every node that satisfies the constraints. With "
            "`replicated-job` and `global-job` a container that has ended well is not started again."
        ),
        "replicas": Honoured("0 to 10000, default 1."),
        "resources": Honoured(""),
        "restart_policy": Honoured("As `restart`, in detail. If both are there, this one counts."),
        "placement": Honoured(""),
        "update_config": Honoured(""),
        "labels": Honoured("Labels of the service. They are kept with it, and its containers do not have them."),
        "endpoint_mode": Honoured(
            "What the service's name stands for in private networks: `vip` (default), an address that never changes, "
            "or `dnsrr`, the addresses of its healthy replicas."
        ),
        "rollback_config": Honoured("How a failed update is taken back."),
    },
    RESOURCES: {
        "limits": Honoured("What the container may use."),
        "reservations": Honoured("What a node must have free."),
    },
    LIMITS: {"cpus": Honoured(""), "memory": Honoured(""), "pids": Honoured("")},
    RESERVATIONS: {
        "cpus": Honoured(""),
        "memory": Honoured(""),
        "devices": Honoured("Devices that the node's engine picks, such as GPUs. Gary does not count them."),
        "generic_resources": Refused(
            "is not supported: Gary counts CPUs and memory only",
            "Use devices, with constraints and max_replicas_per_node",
        ),
    },
    RESTART_POLICY: {
        "condition": Honoured("`none`, `on-failure` or `any` (default)."),
        "delay": Honoured(
            "The first delay, default 1s; it doubles with each failure in a row, up to 5m. A longer one stays as it is."
        ),
        "max_attempts": Honoured("How many restarts; default 0: without end."),
        "window": Honoured(
            "Once it has run well for this long, `max_attempts` counts anew. Default 0s: it counts all restarts."
        ),
    },
    PLACEMENT: {
        "constraints": Honoured(
            "`node.labels.NAME`, `node.id`, `node.hostname` (the node's name), `node.platform.os`, "
            "`node.platform.arch`, `engine.labels.NAME` with `==` or `!=`. Every node meets any constraint on "
            "`node.role`. Unlike in Swarm, letter case counts in the values of labels, ids and host names."
        ),
        "max_replicas_per_node": Honoured("Default 0: no limit."),
        "preferences": Honoured(""),
    },
    UPDATE_CONFIG: {
        "parallelism": Honoured("How many replicas an update may take down at a time; default 1, 0 is all at once."),
        "delay": Honoured("The time between one group of replicas and the next; default 0s."),
        "failure_action": Honoured("`pause` (default), `continue` or `rollback`."),
        "max_failure_ratio": Honoured("The share of replicas that may fail; default 0."),
        "monitor": Honoured("For how long a new container is watched for failure; default 0s."),
        "order": Honoured("`stop-first` (default) or `start-first`."),
    },
    ROLLBACK_CONFIG: {
        "parallelism": Honoured("As under `update_config`."),
        "delay": Honoured("As under `update_config`."),
        "max_failure_ratio": Honoured("As under `update_config`."),
        "monitor": Honoured("As under `update_config`."),
        "order": Honoured("As under `update_config`."),
        "failure_action": Honoured("`pause` (default) or `continue`. `rollback` means `pause`, as in Swarm."),
    },
    PREFERENCE: {
        "spread": Honoured("A label, such as `node.labels.rack`: replicas are spread over its values."),
    },
    DEVICE_REQUEST: {
        "driver": Honoured(""),
        "count": Honoured("A number, or `all` (default)."),
        "device_ids": Honoured("Instead of `count`."),
        "capabilities": Honoured("Such as `[gpu]`."),
        "options": Honoured(""),
    },
}


def honoured(table: Table, scope: str, problems: Problems) -> dict[str, Entry]:
    """The entries of ``table`` that are honoured in ``scope``; others are noted, extensions (``x-``) left out."""
    rules = KEYS[scope]
    kept = {}
    for key, entry in table.entries.items():
        rule = rules.get(key)
        if isinstance(rule, Honoured):
            kept[key] = entry
        elif rule is not None:
            problems.add(entry.place, rule.reason, rule.hint)
        elif not key.startswith("x-") or scope in (X_GARY, SERVICE_X_GARY):
            close = difflib.get_close_matches(key[:64], rules, 1)
            where = f"under {table.place.key[:64]}" if table.place.key else "at the top of the file"
            problems.add(entry.place, f"is not a key that is known {where}", f"Is it {close[0]}?" if close else "")
    return kept
