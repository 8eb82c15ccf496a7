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
from gary.spec.engine_settings import SETTINGS


@dataclass(frozen=True, slots=True)
class Supported:
    """A Compose key that Gary supports.

    ``meaning`` documents whatever the Compose specification does not make obvious.
    """

    meaning: str


@dataclass(frozen=True, slots=True)
class Rejected:
    """A Compose key that Gary rejects. ``reason`` is the error message, without a final period. ``hint`` suggests a
    fix.
    """

    reason: str
    hint: str = "Remove the key"
    kind: ErrorKind = ErrorKind.UNSUPPORTED


Rule = Supported | Rejected

_VALUE: Final[Mapping[str, Rule]] = {
    "file": Supported(
        "The file that contains the value. `gary deploy` reads it, relative to the Compose file. A directory is "
        "uploaded like a read-only bind mount, so it is on the hosts' disks."
    ),
    "environment": Supported(
        "The variable that contains the value, from the environment of `gary deploy` or from `.env`."
    ),
    "content": Supported("The value itself, with variables interpolated. Compose accepts this key only for configs."),
    "external": Supported(
        "The value is stored in the cluster, under `name` or else the key, and is shared by all applications "
        "that use it."
    ),
    "name": Supported(
        "The name of an external value. Ignored otherwise, because the value belongs to this application."
    ),
    "labels": Supported("Ignored: the value is not stored in a container engine."),
    "template_driver": Rejected("templates in secrets and configs are not supported", "Use content with variables"),
}
_SECRET_DRIVER = Rejected(
    "secret drivers are not supported: they are plugins for Swarm managers",
    "Use external, and store the value with gary secret set",
)
_ADDRESS = Rejected(
    "this address setting is not supported: Gary assigns container addresses",
    "Use the service name, or add a name under aliases",
)
_IGNORED_IPAM = Supported("Ignored, with a warning: each node gets a part of the subnet and its own gateway.")


def _passed_on(section: str) -> dict[str, Rule]:
    """Return the rules for the engine pass-through keys under ``section`` of a service; "" means the service itself."""
    rows = ((*key.rpartition("."), setting) for key, setting in SETTINGS.items())
    return {name: Supported(setting.note) for under, _, name, setting in rows if under == section}


TOP: Final = ""
SERVICE: Final = "services.*"
JOB: Final = "jobs.*"
TRIGGERS: Final = "jobs.*.triggers"
SCHEDULE: Final = "jobs.*.triggers.schedule[]"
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
PRE_START: Final = "services.*.pre_start[]"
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
REPLICATE: Final = "x-gary.replicate"
BACKUP: Final = "x-gary.backup"
BACKUP_KEEP: Final = "x-gary.backup.keep"
SERVICE_BACKUP: Final = "services.*.x-gary.backup"

KEYS: Final[Mapping[str, Mapping[str, Rule]]] = {
    TOP: {
        "name": Supported(
            "The application's name, unless `--name` or `COMPOSE_PROJECT_NAME` overrides it. Default: derived from "
            "the name of the file's directory, as in Compose."
        ),
        "services": Supported(
            "At least one service or job is required. Names may contain letters, digits, `_`, `-` and `.`. Gary's "
            "commands use them in lower case, with `-` in place of `.`. The name `witness` is reserved."
        ),
        "jobs": Supported(
            "Containers that run on a schedule or with `gary run`. They share their names with services."
        ),
        "version": Supported("Obsolete and ignored, with a warning, as in Compose."),
        "volumes": Supported("Named volumes. Each is stored on the node that runs the container."),
        "x-gary": Supported("Gary-specific settings for the application."),
        "networks": Supported(
            "Private networks, which span all nodes. A service that lists no networks joins `default`, which does "
            "not have to be declared."
        ),
        "secrets": Supported(
            "Values that are sent to the nodes that run the services that use them. They are mounted from memory."
        ),
        "configs": Supported("Like `secrets`, but mounted from disk."),
        "include": Supported(
            "Other Compose files, whose services, volumes and networks become part of this application. The "
            "including file overrides them."
        ),
        "models": Rejected("models are not supported: Gary only runs containers", "Run the model as a service"),
    },
    INCLUDE: {
        "path": Supported("A file, or a list of files that are merged."),
        "project_directory": Supported("Default: the directory of the first file."),
        "env_file": Supported("Default: `.env` in the project directory."),
    },
    X_GARY: {
        "resilience": Supported(
            "How many live nodes store a copy of the application's spec and state: 1 to 128, default 3."
        ),
        "same_everywhere": Supported(
            "Volumes and directories, including their subdirectories, that have the same contents on every node, "
            "such as network storage. Writing to them does not tie a service to one node."
        ),
        "backup": Supported("Where and when to [back up](../operating/backups.md) the application."),
        "runtime": Rejected(
            "this key belongs to a service, not to the top-level x-gary",
            "Put it under x-gary of each service",
            ErrorKind.OTHER,
        ),
        "replicate": Supported(
            "The default `replicate` of each service that writes a named volume, a bind mount or a declared anonymous "
            "volume. Global services are not covered."
        ),
        "partition": Supported("The default `partition` of the same services, except those with `replicate: false`."),
    },
    REPLICATE: {
        "copies": Supported("How many other hosts keep a copy, from 1 to 5. Default: 2."),
        "every": Supported(
            "A fixed time between two snapshots while the data changes, at least `1s`. Default: a snapshot follows "
            "within seconds of a write, and after `1m` at the latest."
        ),
        "max_data_loss": Supported(
            "With `partition: failover`, an older copy does not take over automatically. It must be longer than "
            "`every`, or than `1m` without that. Default: three times as long."
        ),
        "size": Supported(
            "The space that the data can use at once, such as `50g`. Set it for a program that allocates large files."
        ),
        "history": Supported("The disk space that older snapshots may use on each host. Default: `1g`."),
    },
    BACKUP: {
        "repository": Supported(
            "Required. A restic repository: an absolute path, `s3:[https://]HOST[:PORT]/BUCKET[/PATH]`, "
            "`s3://HOST/BUCKET[/PATH]`, `sftp:USER@HOST:PATH` or `sftp://USER@HOST[:PORT]/PATH`. `USER` may have an "
            "`@`."
        ),
        "secret": Supported(
            "Required. The name of a top-level secret with `RESTIC_PASSWORD=...` and the backend's credentials."
        ),
        "schedule": Supported(
            "Five cron fields, or `@hourly`, `@daily`, `@weekly` or `@monthly`. Default: only `gary backup` makes a "
            "backup."
        ),
        "timezone": Supported("The time zone of `schedule`, such as `Europe/Berlin`. Default: `UTC`."),
        "keep": Supported("Which backups to keep. Default: all."),
        "max_downtime": Supported("A backup that keeps services stopped for longer fails. Default: `5m`."),
    },
    BACKUP_KEEP: {
        "last": Supported("The newest backups."),
        **{
            key: Supported(f"The newest backup of each of the last so many {period} that have one.")
            for key, period in (
                ("hourly", "hours"),
                ("daily", "days"),
                ("weekly", "weeks"),
                ("monthly", "months"),
                ("yearly", "years"),
            )
        },
    },
    VOLUME: {
        "name": Supported("The volume's name in the engine. Default: a name that begins with the application's name."),
        "external": Supported(
            "The volume must already exist on the node; Gary does not create it. Its name in the engine is `name`, "
            "or else the key."
        ),
        "driver": Supported(
            "Default: `local`. The driver must be installed on the node. If it gives all nodes the same data, list "
            "the volume in `x-gary.same_everywhere`."
        ),
        "driver_opts": Supported(
            "A volume with `type` `nfs`, `nfs4`, `cifs` or `smb3` is the same on every node, so it does not tie a "
            "service to one node. Gary does not use an existing volume that has different options."
        ),
        "labels": Supported("Set when the volume is created."),
    },
    SECRET: {**_VALUE, "driver": _SECRET_DRIVER, "driver_opts": _SECRET_DRIVER},
    CONFIG: _VALUE,
    FILE: {
        "source": Supported(""),
        "target": Supported(
            "An absolute path, or a path relative to `/run/secrets` (to `/` for a config). Default: the name."
        ),
        "uid": Supported("A number; default 0."),
        "gid": Supported("A number; default 0."),
        "mode": Supported(
            "Default: `0444`, or `0555` if the source file is executable. A file that others cannot read keeps its "
            "owner and mode if it belongs to the service's numeric `user`, or neither to you nor to root. The mount "
            "is read-only."
        ),
    },
    NETWORK: {
        "name": Supported(
            "Shares the network with all applications that use the same name. Gary creates it if it does not exist."
        ),
        "external": Supported(
            "Like `name`, but the network must exist; see `gary network create`. Without `name`, the key is the name."
        ),
        "internal": Supported("Blocks all traffic from the network to the outside."),
        "driver": Supported(
            "`bridge` and `overlay` are equivalent. A plugin's name is treated the same, with a warning. `macvlan`, "
            "`ipvlan`, `host` and `none` are rejected."
        ),
        "driver_opts": Supported(
            "Ignored. Gary rejects Docker's options that would restrict or redirect traffic, and warns about others."
        ),
        "attachable": Supported("Ignored: only the services of Gary applications can join a private network."),
        "labels": Supported("Ignored: Gary sets its own labels on the networks that it creates in engines."),
        "enable_ipv4": Supported("Only `true` is supported."),
        "enable_ipv6": Supported(
            "`true` gives the containers [IPv6](../operating/networks.md#use-ipv6) for the internet and for published "
            "ports. Ignored for an external network."
        ),
        "ipam": Supported(""),
    },
    NETWORK_IPAM: {
        "driver": Supported("Only `default` is supported."),
        "config": Supported(
            "One IPv4 range, and one IPv6 range from /32 to /112, which is used only with `ipv6_address`. Default: "
            "Gary chooses the ranges."
        ),
        "options": _IGNORED_IPAM,
    },
    IPAM_CONFIG: {
        "subnet": Supported(
            "A private IPv4 range from /12 to /25. A /24 is enough for 13 nodes. A node that already uses these "
            "addresses for something else does not run the network's services."
        ),
        "gateway": Supported(
            "Each node has a gateway of its own. A service that has the gateway's address in its settings is refused."
        ),
        "ip_range": _IGNORED_IPAM,
        "aux_addresses": _IGNORED_IPAM,
    },
    SERVICE: {
        "image": Supported(
            "Resolved to a fixed image once per deploy. Default with `build`: `APP-SERVICE`. Not needed for the "
            "`process` runtime."
        ),
        "command": Supported(
            "A string is split as in a shell. An empty value keeps the image's command unless `entrypoint` is set, "
            "as in Docker Compose."
        ),
        "entrypoint": Supported("A string is split as in a shell. An empty value clears the image's entrypoint."),
        "environment": Supported(
            "A map or list. A name without a value takes its value from the environment of `gary deploy`."
        ),
        "env_file": Supported("Read by `gary deploy`, relative to the Compose file. `environment` takes precedence."),
        "labels": Supported("Container labels. Labels that begin with `gary.` are reserved."),
        "ports": Supported(
            "Without a host port, the engine chooses one. With a host port, each node runs at most one replica."
        ),
        "expose": Supported("As in Compose: it documents ports and does not publish them."),
        "volumes": Supported(
            "Bind mounts, named volumes and tmpfs, in short or long syntax. Named volumes must be declared. An "
            "absolute path is on the node, and `gary deploy` uploads the files at a relative path. Modes: "
            "`ro`, `rw`, `z`, `Z`, `nocopy` and the propagation modes. `cached`, `delegated` and `consistent` have "
            "no effect on Linux."
        ),
        "network_mode": Supported(
            "`bridge` (default), `host`, `none` or `service:NAME`. `default` means `bridge`. With `service:NAME`, "
            "each container runs on the same node as a container of that service, shares its network, and restarts "
            "when that container restarts. `container:NAME` refers to the service in this file with that "
            "`container_name`."
        ),
        "networks": Supported(
            "A list or map. The containers join these private networks and can resolve the services in them by name. "
            "Only nodes with private networking enabled run the service."
        ),
        "links": Supported(
            "`SERVICE` or `SERVICE:NAME`. This service can also resolve the other service by that name. As in Compose, "
            "a link implies `depends_on` with `restart: true`. Only nodes with private networking enabled run the "
            "service."
        ),
        "container_name": Supported(
            "An additional DNS name for the service in its private networks, covering all replicas. Gary chooses the "
            "actual container names in the engine."
        ),
        "hostname": Supported(
            "The host name of each container, and an additional DNS name for the service in its private networks. "
            "With a template, the name belongs to that container only. Templates: `{{.Node.Hostname}}`, `.Node.ID`, "
            "`.Service.Name`, `.Service.ID`, `.Task.Slot` (starting at 1), `.Task.Name`, `.Task.ID`."
        ),
        "domainname": Supported("`HOSTNAME.DOMAINNAME` resolves in the application's private networks."),
        "extra_hosts": Supported(
            "A map or list, with `=` or `:` as the separator. `host-gateway` is the node that runs the container."
        ),
        "dns": Supported("DNS servers for names outside the private networks."),
        "dns_search": Supported(""),
        "dns_opt": Supported(""),
        "user": Supported(""),
        "working_dir": Supported("An absolute path."),
        "healthcheck": Supported(
            "Decides when a replica is healthy. Without a health check, a replica is healthy once it has run for "
            "a short time."
        ),
        "restart": Supported(
            "`no`, `always`, `on-failure[:n]` or `unless-stopped`. Default: `on-failure`, so a program that exits with "
            "0 [stays finished](../operating/jobs.md#containers-that-exit)."
        ),
        "stop_grace_period": Supported("Default 10s."),
        "stop_signal": Supported(""),
        "init": Supported("`false` is the same as omitting the key: the engine's default applies."),
        "read_only": Supported(""),
        "cap_add": Supported(""),
        "cap_drop": Supported(""),
        "cpus": Supported("Same as `deploy.resources.limits.cpus`. If both are set, they must agree."),
        "mem_limit": Supported("Same as `deploy.resources.limits.memory`. If both are set, they must agree."),
        "shm_size": Supported(
            "The size of `/dev/shm`, such as `128m`. Default: the engine's default, which is 64m for Docker."
        ),
        "mem_reservation": Supported(
            "Same as `deploy.resources.reservations.memory`. If both are set, they must agree."
        ),
        "pids_limit": Supported("Same as `deploy.resources.limits.pids`. If both are set, they must agree."),
        "scale": Supported("Same as `deploy.replicas`. If both are set, they must agree."),
        "profiles": Supported(
            "A service with profiles is skipped, with a warning, unless one of them is active. `--profile`, or else "
            "`COMPOSE_PROFILES`, activates profiles, and `*` activates all. A deploy that would skip a deployed "
            "service is refused."
        ),
        "pull_policy": Supported(
            "`missing`, `never`, `always` or `build`. `daily`, `weekly`, `every_…` and `refresh` are treated as "
            "`always`. By default, each deploy resolves the tag again or builds the image."
        ),
        "tmpfs": Supported("A string or a list of `TARGET[:OPTIONS]`. The engine validates the options."),
        "logging": Supported(""),
        "ulimits": Supported(""),
        "security_opt": Supported("`gary deploy` reads a seccomp profile, relative to the Compose file."),
        "sysctls": Supported(""),
        "devices": Supported("The devices must exist on the node. Use placement constraints to select such a node."),
        "group_add": Supported(""),
        "privileged": Supported(""),
        "tty": Supported("Allocates a terminal. No client is attached to it; `gary logs` shows its output."),
        "stdin_open": Supported("Keeps standard input open. No client is attached to it."),
        "runtime": Supported(
            "An OCI runtime that the node's engine has, such as `runsc`. This is unrelated to `x-gary.runtime`."
        ),
        "pid": Supported(
            "`host`, or `service:NAME` to be its [sidecar](../operating/networks.md#use-another-services-network)."
        ),
        "ipc": Supported("`host`, `private`, `shareable`, `none`, or `service:NAME` if NAME has `shareable`."),
        "deploy": Supported(""),
        "x-gary": Supported("Gary-specific settings for the service."),
        "attach": Supported("Ignored: `gary deploy` does not show logs."),
        "blkio_config": Supported(""),
        "build": Supported(
            "A build context or a mapping. `gary deploy` builds the image where you run it, and the image is "
            "copied to the nodes. If the Dockerfile is missing and `image` is set, that image is pulled."
        ),
        "cgroup": Supported("`host` or `private`."),
        "configs": Supported("Like `secrets`, with the same keys. Default target: `/NAME`."),
        "credential_spec": Rejected("this key is for Windows containers, and Gary runs on Linux", kind=ErrorKind.OTHER),
        "depends_on": Supported(
            "A list or map. A replica waits for these services, on any node, before its first start and before an "
            "update. After a failover or a boot, it waits at most 60 s, and only for a service that is on its way."
        ),
        "develop": Supported("Ignored: it configures `docker compose watch`."),
        "device_cgroup_rules": Supported(""),
        "extends": Supported("Copies the settings of another service, from this file, an included one or `file`."),
        "external_links": Rejected(
            "cannot link to containers of other applications, which may run on any node",
            "Put both services in a network with the same name, and use the service name",
            ErrorKind.OTHER,
        ),
        "gpus": Supported("`all`, or a list like `deploy.resources.reservations.devices`."),
        "label_file": Supported("Read by `gary deploy`, relative to the Compose file. `labels` takes precedence."),
        "mac_address": Supported(
            "The container's MAC address in its first network, in name order. The address is visible only on the "
            "container's node and must be unique there."
        ),
        "models": Rejected("models are not supported: Gary only runs containers", "Run the model as a service"),
        "platform": Supported("Uses the image for this platform, and runs the service on nodes of this platform."),
        "post_start": Supported(
            "Commands that run after each start, with a timeout of two minutes. If one fails, the container is killed, "
            "and the start fails."
        ),
        "pre_start": Supported(
            "Containers that must succeed, one after another, before the service starts. Each becomes a "
            "[job](../operating/jobs.md) named `SERVICE-pre-start-N`, with the service's container settings, "
            "named volumes and bind mounts. The hooks run again whenever a command replaces the service's containers, "
            "or starts the stopped service. If the service has data, its old version stops first. The service cannot "
            "list anonymous volumes."
        ),
        "pre_stop": Supported(
            "Commands that run before Gary stops a container, within `stop_grace_period`. The container is stopped "
            "even if one fails."
        ),
        "provider": Rejected(
            "cannot use a provider, which is a Compose plugin that runs on a single machine",
            "Run the provider yourself, and pass its results in environment",
            ErrorKind.OTHER,
        ),
        "pull_refresh_after": Supported("Ignored: `pull_policy: refresh` is treated as `always`."),
        "secrets": Supported("Short or long syntax. A changed value replaces the containers, like any other update."),
        "use_api_socket": Rejected(
            "cannot share the API socket: that would copy one machine's credentials to the containers",
            "Mount /var/run/docker.sock with volumes; that gives the container root access to its host",
            ErrorKind.OTHER,
        ),
        "userns_mode": Supported(""),
        "uts": Supported("Only `host` is supported."),
        "volumes_from": Supported(
            "Mounts the named volumes and bind mounts of another service in this file. Volumes that only its image "
            "declares are not included. As in Compose, it implies `depends_on`."
        ),
        **_passed_on(""),
    },
    JOB: {
        "triggers": Supported(
            "Required. A job also takes the keys of a [service](#services), except for `deploy`, `restart`, `scale`, "
            "`container_name`, `links`, `external_links`, `attach`, `develop`, `provider` and the hooks. It can "
            "depend only on services."
        ),
    },
    TRIGGERS: {
        "manual": Supported("`false`: `gary run` refuses the job."),
        "schedule": Supported(
            "A list with one entry: five cron fields, or the long syntax. The job becomes a "
            "[scheduled job](../operating/jobs.md#run-a-job-on-a-schedule)."
        ),
    },
    SCHEDULE: {
        "cron": Supported(""),
        "timezone": Supported("Default: `UTC`, with a warning, because the hosts may have different zones."),
        "concurrency": Supported("Only `forbid` is supported: a time is skipped while the last run has not ended."),
        "missed_fires": Supported("Only `one` is supported: a missed run begins up to an hour late."),
    },
    BUILD: {
        "context": Supported("A directory or the URL of a Git repository. Default: the Compose file's directory."),
        "dockerfile": Supported("Relative to the context."),
        "dockerfile_inline": Supported(""),
        "args": Supported("A name without a value takes its value from the environment of `gary deploy`."),
        "platforms": Supported(
            "Only the listed platforms that some node can run are built. Default: the platforms of the nodes."
        ),
        "additional_contexts": Supported("Needs buildx and an engine newer than Docker 20.10."),
        **dict.fromkeys(
            ("cache_to", "entitlements", "no_cache_filter", "privileged", "ssh"), Supported("Needs buildx.")
        ),
        **dict.fromkeys(
            ("provenance", "sbom"), Supported("Needs buildx. Attestations stay in the engine that built the image.")
        ),
        **dict.fromkeys(("cache_from", "extra_hosts", "labels", "network", "no_cache", "pull"), Supported("")),
        **dict.fromkeys(("shm_size", "target", "ulimits"), Supported("")),
        "tags": Supported("Additional tags in the engine that builds the image."),
        "isolation": Supported("No effect on Linux."),
        "secrets": Supported(
            "Needs buildx. `target` is the secret's id in the Dockerfile. Build secrets stay on the machine that "
            "builds."
        ),
    },
    EXTENDS: {
        "service": Supported(""),
        "file": Supported("Default: the current file."),
    },
    HOOK: {
        "command": Supported(""),
        "user": Supported(""),
        "privileged": Supported(""),
        "working_dir": Supported(""),
        "environment": Supported(""),
    },
    PRE_START: {
        "image": Supported(
            "Default: the service's image. A hook also takes the other keys that describe a [service](#services)'s "
            "container, such as `volumes`, `cap_add` or `networks`. They are merged over the service's. It does not "
            "inherit `labels`, `hostname`, `domainname`, `mac_address`, `tmpfs` or network aliases and addresses."
        ),
        "command": Supported("Default: that of the image."),
        **dict.fromkeys(
            ("user", "working_dir", "entrypoint"),
            Supported(
                "Required if the service sets it, because Compose 5.5 would use the image's value, and 5.8 the "
                "service's. `!reset null` chooses the image's."
            ),
        ),
        "environment": Supported("Added to the service's variables."),
        "per_replica": Supported(
            "Only `false` is supported: Gary runs a hook once for all replicas. A global service's hook runs on each "
            "node."
        ),
    },
    BLKIO: _passed_on("blkio_config"),
    LOGGING: {
        "driver": Supported(
            "Default: the engine's default driver. `gary logs` shows the logs that the engine can read back from "
            "the driver."
        ),
        "options": Supported(""),
    },
    DEPENDENCY: {
        "condition": Supported(
            "`service_started` (default), `service_healthy` or `service_completed_successfully`. "
            'The last one makes the awaited service default to `restart: "no"`.'
        ),
        "required": Supported(
            "`false`: do not wait if the service is skipped by its profiles, fails, or is held for an unreachable node."
        ),
        "restart": Supported(
            "`true`: when a deploy or `gary restart` replaces or restarts that service's containers, it does so with "
            "this service's too."
        ),
    },
    SERVICE_NETWORK: {
        "aliases": Supported("Additional DNS names for the service in this network."),
        "priority": Supported("Ignored: a container is attached to all of its networks when it starts."),
        "gw_priority": Supported(
            "Ignored: every network that is not internal routes outbound traffic through the node."
        ),
        "ipv4_address": Supported(
            "The address at which other containers reach the service. It must be in the network's `subnet`. The "
            "service's containers have their own addresses, and send traffic from those. So a setting that trusts this "
            "address as a client's, or listens on it, is refused."
        ),
        "ipv6_address": Supported(
            "The address of the service's only container. It must be in the network's IPv6 `subnet`. It "
            "[ties](data.md#ties) all services of the network to one host, and rules out `partition: failover`."
        ),
        "use_service_name_alias": Supported(
            "`false`: the service's name does not resolve in this network. Its aliases and `APP_SERVICE` still do."
        ),
        "link_local_ips": _ADDRESS,
        "mac_address": Rejected("a MAC address per network is not supported", "Set mac_address on the service"),
        "driver_opts": Rejected(
            "driver options per service are not supported: Gary attaches containers to networks itself"
        ),
        "interface_name": Rejected("interface names are not supported: the engine names the interfaces"),
    },
    SERVICE_X_GARY: {
        "runtime": Supported(
            "The runtime that a node needs to run the service: `docker` (default), `process` or `any`."
        ),
        "partition": Supported(
            "What happens to the replicas on a node that fails or is unreachable. `heal` replaces them on other "
            "nodes, and `hold` waits for the node to return. `failover` needs `replicate` and a private network: it "
            "fences the node, and starts them from a copy of their data. Default: `hold` if the service has "
            "`replicate`, or writes to volumes or bind mounts, even to a volume that only its image declares. "
            "Otherwise `heal`. With a `schedule`, `hold` means that each run happens "
            "[at most once](../operating/jobs.md#partitions)."
        ),
        "replicate": Supported(
            "`true`, or a mapping of [settings](#x-garyreplicate): other hosts keep copies of the service's data. "
            "`false` overrides the top-level setting. Services with data that must run on one host "
            "get the same `replicate` and `partition`, and one of them must have one replica or `share_data`."
        ),
        "group": Supported(
            "The name of a replicated service's group, which has one home and one snapshot. A name that no other "
            "service uses keeps it apart, and another service's name joins that service. Changing it restarts the "
            "groups once. Default: the service keeps its group, and a new one joins the services that are like it."
        ),
        "address": Supported(
            "A [floating address](../operating/floating-addresses.md), or a list of them: an IP address that moves to "
            "a host that serves the published ports. With `claim`, it may be a DNS name."
        ),
        "claim": Supported(
            "The service whose command "
            "[directs the address to a host](../operating/floating-addresses.md#claim-commands), "
            "where ARP cannot. That service has no replicas."
        ),
        "entries": Supported(
            "Constraints, written as in `placement`, that select the nodes that listen on the ports with `mode: "
            "ingress`. These nodes become members of the deployment. Default: all members listen."
        ),
        "include_data": Supported(
            "Bind mounts that hold the service's own data although they look like the host's or like your code, each "
            "by its host path or its path in the container."
        ),
        "code": Supported(
            "Writable relative bind mounts whose [edits arrive](../operating/data.md#relative-bind-mounts) even if the "
            "service has written other files there, each by its source or its path in the container."
        ),
        "exclude_data": Supported(
            "Volumes and bind mounts that the service can do without on another host, each by its source or its path "
            "in the container. They are not [replicated](../operating/replication.md#which-data-is-replicated), "
            "moved or backed up."
        ),
        "colocate": Supported(
            "`false`: the service need not [run on one host](../operating/data.md#services-that-stay-together) with "
            "those that it could reach through disposable files, the host's ports or its namespaces. With "
            "`host-gateway`, it also need not [stay on its host](placement.md#programs-on-the-host). Default: "
            "`true`."
        ),
        "check_ranges": Supported(
            "`false`: an IP range in the service's settings that [looks like Docker's](../operating/networks.md"
            "#settings-that-name-dockers-range) is not meant for containers. Default: `true`."
        ),
        "share_data": Supported(
            "`true`: all replicas use the same volumes and directories, so they run on one node. `false`: each has "
            "its own, and runs on a node of its own. A service with data needs this key for more than one replica."
        ),
        "backup": Supported(
            "How to [back up](../operating/backups.md) the service's data. Default: stop the service while its files "
            "are read for the last time."
        ),
        "schedule": Supported(
            "Run the service as a [scheduled job](../operating/jobs.md): five cron fields, or `@hourly`, "
            "`@daily`, `@weekly` or `@monthly`."
        ),
        "timezone": Supported("The time zone of `schedule`, such as `Europe/Berlin`. Default: `UTC`."),
        "timeout": Supported(
            "How long a job may run, such as `30m`. Then it is [stopped and has "
            "failed](../operating/jobs.md#time-limits). Default: `0`, no limit."
        ),
        "domain": Supported(
            "A DNS name, a wildcard such as `*.example.com`, or a list of them, at which the proxy of "
            "[`gary https`](../operating/https.md) serves the service. It adds Traefik's labels and the shared "
            "network `proxy`."
        ),
        "port": Supported(
            "The container's HTTP port for `domain`. Default: the only TCP port under `ports` and `expose`, or else "
            "the lowest one that the image exposes."
        ),
        "docker_socket": Supported(
            "`cluster`: the mount of Docker's socket becomes a read-only socket that shows a "
            "[reverse proxy](../operating/https.md#your-own-proxy) the containers on all hosts. `engine`: it stays "
            "the socket of the host's engine. Default: `cluster` for Traefik and caddy-docker-proxy, and `engine` for "
            "other programs."
        ),
        "routing_labels": Supported(
            "Prefixes of the labels that such a proxy sees for this service, besides `traefik.` and `caddy`."
        ),
        "resilience": Rejected(
            "this key belongs to the application, not to a service",
            "Move it to the top-level x-gary section",
            ErrorKind.OTHER,
        ),
        "same_everywhere": Rejected(
            "this key belongs to the application, not to a service",
            "Move it to the top-level x-gary section",
            ErrorKind.OTHER,
        ),
    },
    SERVICE_BACKUP: {
        "live": Supported("`true`: its files may be read while it runs. This corrupts the backup of a database."),
        "dump": Supported(
            "`postgres`, `mariadb` or `mysql`, whose dump replaces the database's files. Or a command in the container "
            "that writes the data to standard output, which needs `load` and a `healthcheck`. None of the service's "
            "volumes and directories is then copied."
        ),
        "load": Supported("The command that reads a dump from standard input, in a container with empty volumes."),
    },
    ENV_FILE: {
        "path": Supported(""),
        "required": Supported("`false`: the file may be missing."),
        "format": Supported("`raw`: values are used literally, including quotes and `$`."),
    },
    PORT: {
        "target": Supported("A port or a range."),
        "published": Supported(
            "A port or a range. A range must be as long as the `target` range; for a single `target`, the engine "
            "picks one port from it. Default: any free port."
        ),
        "host_ip": Supported(""),
        "protocol": Supported("`tcp` (default), `udp` or `sctp`."),
        "mode": Supported(
            "`host` (the default in Gary): the port is open on each replica's node. `ingress`: every member of the "
            "deployment listens on the port and forwards to the replicas. `ingress` needs nodes with private "
            "networking enabled."
        ),
        "name": Supported("Ignored, as in Compose."),
        "app_protocol": Supported("Ignored, as in Compose."),
    },
    MOUNT: {
        "type": Supported("`bind`, `volume` or `tmpfs`."),
        "source": Supported("Relative paths and `~` are resolved by `gary deploy`."),
        "target": Supported("An absolute path."),
        "read_only": Supported(""),
        "bind": Supported(""),
        "tmpfs": Supported(""),
        "volume": Supported(""),
        "consistency": Supported("No effect on Linux."),
        "image": Rejected("image mounts are not supported", "Use a job to copy the files into a volume"),
    },
    MOUNT_BIND: {
        "create_host_path": Supported(
            "`true`: a missing directory is created at each start. By default, only the source of a writable "
            "relative bind mount is created. The short syntax also mounts an empty directory for a missing read-only "
            "one, and creates an absolute path [once](../operating/data.md#absolute-paths)."
        ),
        "selinux": Supported(""),
        "propagation": Supported(""),
        "recursive": Supported("`readonly` needs Docker 25 or later."),
    },
    MOUNT_VOLUME: {
        "nocopy": Supported(""),
        "subpath": Supported("Needs Docker 26 or later."),
        "labels": Supported("Set when the volume is created."),
    },
    MOUNT_TMPFS: {
        "size": Supported("Default: no limit."),
        "mode": Supported("Octal if it begins with 0, such as `01777`."),
    },
    HEALTHCHECK: {
        "test": Supported("A string runs in a shell. A list must begin with `CMD`, `CMD-SHELL` or `NONE`."),
        "interval": Supported("Default: the image's value, or 30s."),
        "timeout": Supported("Default: the image's value, or 30s."),
        "retries": Supported("Default: the image's value, or 3."),
        "start_period": Supported("Default: the image's value, or 0s."),
        "start_interval": Supported("Default: the engine's default."),
        "disable": Supported("Same as `test: [NONE]`. It overrides `test`."),
    },
    DEPLOY: {
        "mode": Supported(
            "`replicated` (default), or `global` for one replica on every node that satisfies the constraints. With "
            "`replicated-job` and `global-job`, a container that exits successfully is not restarted."
        ),
        "replicas": Supported("0 to 10000, default 1."),
        "resources": Supported(""),
        "restart_policy": Supported("A more detailed form of `restart`. If both are set, this one takes precedence."),
        "placement": Supported(""),
        "update_config": Supported(""),
        "labels": Supported("Service labels. They are stored with the service and are not set on its containers."),
        "endpoint_mode": Supported(
            "What the service name resolves to in private networks: a fixed virtual IP address with `vip` (default), "
            "or the addresses of the healthy replicas with `dnsrr`."
        ),
        "rollback_config": Supported("How a failed update is rolled back."),
    },
    RESOURCES: {
        "limits": Supported("The most resources that a container may use."),
        "reservations": Supported("The resources that must be free on a node to run a replica."),
    },
    LIMITS: {"cpus": Supported(""), "memory": Supported(""), "pids": Supported("")},
    RESERVATIONS: {
        "cpus": Supported("Without it, a replica is never declined for lack of CPU."),
        "memory": Supported("Without it, a replica counts as 32 MiB, or as its memory limit if that is lower."),
        "devices": Supported(
            "Devices that the node's engine selects, such as GPUs. Gary does not track how many are in use."
        ),
        "generic_resources": Rejected(
            "generic resources are not supported: Gary tracks only CPUs and memory",
            "Use devices, with constraints and max_replicas_per_node",
        ),
    },
    RESTART_POLICY: {
        "condition": Supported("`none`, `on-failure` or `any` (default)."),
        "delay": Supported(
            "The delay before the first restart; default 1s. It doubles with each consecutive failure, up to 5m. A "
            "delay above 5m stays constant."
        ),
        "max_attempts": Supported("The maximum number of restarts. Default 0: no limit."),
        "window": Supported(
            "The restart count for `max_attempts` is reset once the container has run without failure for this long. "
            "Default 0s: it is never reset."
        ),
    },
    PLACEMENT: {
        "constraints": Supported(
            "`node.labels.NAME`, `node.id`, `node.hostname` (the node's name), `node.platform.os`, "
            "`node.platform.arch` or `engine.labels.NAME`, with `==` or `!=`. Every node satisfies any constraint on "
            "`node.role`. Unlike in Swarm, label values, ids and host names are case-sensitive, and a deploy is "
            "refused if that matters."
        ),
        "max_replicas_per_node": Supported("Default 0: no limit."),
        "preferences": Supported(""),
    },
    UPDATE_CONFIG: {
        "parallelism": Supported(
            "How many replicas an update may take down at a time. Default 1; 0 updates all at once."
        ),
        "delay": Supported("The time to wait between groups of replicas; default 0s."),
        "failure_action": Supported("`pause` (default), `continue` or `rollback`."),
        "max_failure_ratio": Supported("The fraction of replicas that may fail before the update fails; default 0."),
        "monitor": Supported(
            "How long each new container must stay healthy before the next replica is updated. By default, only the "
            "first one is watched, for 5s. `0s` turns that off."
        ),
        "order": Supported("`stop-first` (default) or `start-first`."),
    },
    ROLLBACK_CONFIG: {
        "parallelism": Supported("Same as in `update_config`."),
        "delay": Supported("Same as in `update_config`."),
        "max_failure_ratio": Supported("Same as in `update_config`."),
        "monitor": Supported("Same as in `update_config`."),
        "order": Supported("Same as in `update_config`."),
        "failure_action": Supported("`pause` (default) or `continue`. `rollback` means `pause`, as in Swarm."),
    },
    PREFERENCE: {
        "spread": Supported("A label such as `node.labels.rack`. Replicas are spread over its values."),
    },
    DEVICE_REQUEST: {
        "driver": Supported(""),
        "count": Supported("A number, or `all` (default)."),
        "device_ids": Supported("An alternative to `count`."),
        "capabilities": Supported("For example, `[gpu]`."),
        "options": Supported(""),
    },
}

ONLY_FOR_SERVICES: Final = frozenset(
    {
        *("deploy", "develop", "restart", "scale", "attach", "container_name", "provider", "links", "external_links"),
        *("pre_start", "post_start", "pre_stop"),
    }
)
CONTAINER: Final = frozenset(KEYS[SERVICE]).difference(
    ONLY_FOR_SERVICES,
    ("build", "depends_on", "healthcheck", "ports", "expose", "stdin_open", "tty", "profiles", "extends", "x-gary"),
)
"""The keys of a service that the specification lists for any container, and so also for a ``pre_start`` hook."""


def rules_in(scope: str) -> Mapping[str, Rule]:
    """Return the rules of ``scope``, with those that it shares with a service."""
    if scope not in (JOB, PRE_START):
        return KEYS[scope]
    shared = CONTAINER if scope == PRE_START else KEYS[SERVICE].keys() - ONLY_FOR_SERVICES
    return {key: rule for key, rule in KEYS[SERVICE].items() if key in shared} | dict(KEYS[scope])


def supported_entries(table: Table, scope: str, problems: Problems) -> dict[str, Entry]:
    """Return the entries of ``table`` that Gary supports in ``scope``.

    Rejected and unknown keys are recorded as errors. Extension keys (``x-``) are skipped.
    """
    rules = rules_in(scope)
    kept = {}
    for key, entry in table.entries.items():
        rule = rules.get(key)
        if isinstance(rule, Supported):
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
