"""Finds the services that an upgrade to Gary 0.18 ties to their hosts, because more of their mounts count as data.

An older agent does not report mounts, so they are read from the containers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from gary.cli.setup.host_containers import list_containers
from gary.cli.setup.session import Host, on_each
from gary.model.identity import index_of, service_of
from gary.model.versions import version_numbers
from gary.runtime.docker.container_config import LABEL_DEPLOYMENT, LABEL_SLOT
from gary.spec import Mount, MountType
from gary.spec.host_data import is_among_system_files

if TYPE_CHECKING:
    from gary.protocol.replies.status import PsReply, StatusReply

_SINCE: Final = (0, 18)


def staying_services(hosts: Sequence[Host]) -> dict[str, str]:
    """Return the data of each such ``APPLICATION/SERVICE`` that runs on ``hosts``. Raises ``CommandError``."""
    older = [host for host in hosts if host.facts.agent and version_numbers(host.facts.version) < _SINCE]
    return dict(sorted(pair for pairs in on_each(older, lambda host: list(_on_host(host))) for pair in pairs))


def staying_notes(services: Mapping[str, str]) -> list[str]:
    if not services:
        return []
    return [
        "These services will wait for their host if it fails, instead of starting elsewhere without their data:",
        *(f"  {service}: {data}" for service, data in services.items()),
        "Add 'replicate: true' to a service's x-gary to keep copies, or 'partition: heal' if that data is a cache.",
    ]


def _on_host(host: Host) -> Iterator[tuple[str, str]]:
    containers = list_containers(host)
    if not containers:
        return
    listing: PsReply = host.shell.gary("ps")
    deployments = {each["labels"].get(LABEL_DEPLOYMENT) for each in containers}
    for row in listing["deployments"]:
        if row["id"] in deployments:
            yield from newly_tied(host.shell.gary("status", row["name"]), containers)


def newly_tied(status: StatusReply, containers: Sequence[Mapping[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield the services of an older agent's ``status`` that have no home yet, and will get one, with their data."""
    with_home = {service_of(row["slot"]) for row in status.get("data", ())}
    with_home.update(service_of(slot) for group in status.get("replication", ()) for slot in group["slots"])
    found = {name: {"an anonymous volume, unless it is unwritten"} for name in status.get("anonymous_data", ())}
    for each in containers:
        slot = each["labels"].get(LABEL_SLOT, "")
        if each["labels"].get(LABEL_DEPLOYMENT) == status["id"] and index_of(slot).isdecimal():
            paths = (mount["Source"] for mount in each["mounts"] if mount["Type"] == "bind" and mount["RW"])
            data = {path for path in paths if is_among_system_files(Mount(MountType.BIND, path, path))}
            found.setdefault(service_of(slot), set()).update(data)
    for name, data in found.items():
        if data and name not in with_home:
            yield f"{status['name']}/{name}", ", ".join(sorted(data))
