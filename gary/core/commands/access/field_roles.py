"""The role that a key needs to set each field of a spec. No IO.

A field that is not listed needs an admin. A key with the role ``deploy`` may keep or drop the value that an admin gave
such a field, but cannot add one. ``confinement`` limits the values of some other fields.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import MISSING, Field, fields, is_dataclass
from typing import Any, Final

from gary.model.image_pins import Pin, Variant
from gary.model.roles import Role
from gary.spec import model
from gary.spec.files import File, Payload
from gary.spec.replication import Replicate
from gary.spec.schedules import TimeZone


def _roles(deploy: str, admin: str = "") -> Mapping[str, Role]:
    return dict.fromkeys(deploy.split(), Role.DEPLOY) | dict.fromkeys(admin.split(), Role.ADMIN)


FIELD_ROLES: Final[Mapping[type, Mapping[str, Role]]] = {
    model.Spec: _roles(
        "name services resilience networks value new_directories", admin="unread backup restore copy_of drill"
    ),
    model.Service: _roles(
        """name image pin edition pull_policy platform command entrypoint environment labels service_labels user
        working_dir group_add init tty stdin_open read_only post_start pre_stop files mounts code shm_size_bytes
        cap_add cap_drop security_opt sysctls ulimits resources settings log_driver log_options engine_runtime
        pid_mode ipc_mode uts_mode userns_mode cgroup_mode
        healthcheck healthcheck_defaults restart stop_grace_period_s stop_signal depends_on replaced_with
        mode replicas constraints spread replicas_per_node_max update update_parallelism rollback rollback_parallelism
        is_job schedule timezone timeout_s is_at_most_once is_done stopped restart_mark start_clock is_unless_stopped
        is_heal_explicit colocate local_sites data_defaults hostnames is_isolated is_only_scheduled
        ipv6_addresses unnamed_in
        network_mode network_of networks aliases links addresses endpoint_mode ports expose ingress entries hostname
        domainname extra_hosts dns dns_search dns_options mac_address routing_labels
        partition replicate group share_data same_everywhere include_data exclude_data is_confined approved_volumes""",
        admin="""runtime privileged devices device_requests device_cgroup_rules docker_socket floating_addresses
        address_claim backup unread""",
    ),
    model.Mount: _roles(
        """type source target read_only size_bytes flags subpath driver options labels beside payload imprint modes
        database_files replaces in_place original_at""",
        admin="external_name",
    ),
    model.Hook: _roles("command user working_dir environment", admin="privileged"),
    model.Network: _roles("name internal external_name key subnet ipv6 ipv6_subnet"),
    model.NewDirectory: _roles("path may_create nodes"),
    model.Port: _roles("container protocol host host_ip host_range"),
    model.Stopped: _roles("mode replicas"),
    model.DataDefaults: _roles("replicate partition"),
    model.Alias: _roles("name network"),
    model.Healthcheck: _roles("test interval_s timeout_s retries start_period_s start_interval_s"),
    model.Ulimit: _roles("name soft hard"),
    model.Update: _roles("order delay_s monitor_s failure_action failure_ratio_max"),
    model.RestartPolicy: _roles("condition delay_s attempts_max window_s"),
    model.Resources: _roles("limit_cpus limit_memory_bytes limit_pids reserve_cpus reserve_memory_bytes"),
    model.Constraint: _roles("attribute equal value"),
    model.Dependency: _roles("service condition required"),
    File: _roles("kind name target uid gid mode payload external version origin"),
    Payload: _roles("digest size_bytes data"),
    Pin: _roles("origin variants digest volumes"),
    Variant: _roles("platform id size_bytes"),
    Replicate: _roles("copies every_s max_data_loss_s history_bytes size_bytes is_default_explicit"),
    TimeZone: _roles("name offsets"),
}
SETTING_ROLES: Final = _roles(
    """blkio_config.weight blkio_config.weight_device blkio_config.device_read_bps blkio_config.device_read_iops
    blkio_config.device_write_bps blkio_config.device_write_iops cpu_count cpu_percent cpu_period cpu_quota
    cpu_rt_period cpu_rt_runtime cpu_shares cpuset isolation mem_swappiness memswap_limit oom_kill_disable
    oom_score_adj storage_opt umask""",
    admin="annotations cgroup_parent",
)
"""The same for the keys of ``Service.settings``."""


def admin_values(value: object) -> Iterator[tuple[str, object]]:
    """Yield the name and value of each field in a spec, or a part of one, that only an admin may set.

    Defaults are left out, and a list counts item by item.
    """
    if isinstance(value, model.Service):
        yield from (each for each in value.settings if SETTING_ROLES.get(each[0]) is not Role.DEPLOY)
    for field in fields(value) if is_dataclass(value) else ():
        own = getattr(value, field.name)
        for item in own if isinstance(own, tuple) else (own,):
            if FIELD_ROLES.get(type(value), {}).get(field.name) is Role.DEPLOY:
                yield from admin_values(item)
            elif own != _default(field):
                yield field.name, item


def _default(field: Field[Any]) -> object:
    return field.default if field.default_factory is MISSING else field.default_factory()
