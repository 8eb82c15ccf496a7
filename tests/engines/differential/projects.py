"""A generated project: the Compose files of one or two applications, and the files beside them.

Three variables differ between Compose and Gary, and come from ``.env``. ``LEDGER`` is the stand-ins' directory,
``HOST_DIRECTORY`` is a path at which each host has its own files, and ``ADDRESS`` is the IP address of one host.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import yaml

from tests.engines.differential.stand_in import PORT

Definition = dict[str, Any]


@dataclass(frozen=True)
class PublishedPort:
    service: str
    address: str
    number: int


@dataclass
class Project:
    """``applications`` are in the order of their deploys. The paths of ``files`` begin with an application's name.

    No two services have the same name, even in different applications.
    """

    applications: dict[str, dict[str, Any]] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)

    @property
    def services(self) -> dict[str, Definition]:
        return {name: each for file in self.applications.values() for name, each in file["services"].items()}

    def application_of(self, service: str) -> str:
        return next(name for name, file in self.applications.items() if service in file["services"])

    def service_of(self, program: str) -> str:
        """Return the service that has this name, or a hook of this name."""
        return program.removesuffix("-hook")

    def texts(self) -> dict[str, str]:
        """Return the contents of all files by path."""
        composed = {f"{name}/compose.yaml": _as_yaml(file) for name, file in self.applications.items()}
        return composed | self.files

    def targets(self) -> list[str]:
        """Return every name that the files give to a server, each with the server's port."""
        return sorted({target for name in self.services if is_server(self, name) for target in self._targets(name)})

    def _targets(self, name: str) -> Iterator[str]:
        service, application = self.services[name], self.application_of(name)
        names = [name, service.get("container_name", f"{application}-{name}-1"), service.get("hostname", name)]
        names += [alias for network in service.get("networks", {}).values() for alias in network.get("aliases", ())]
        links = (link.partition(":") for other in self.services.values() for link in other.get("links", ()))
        names += [alias for linked, _, alias in links if linked == name]
        return (f"{each}:{service['environment'].get('PORT', PORT)}" for each in names)

    def published_ports(self) -> list[PublishedPort]:
        """Return the ports at which a server answers requests."""
        ports = ((name, port.split(":")) for name, each in self.services.items() for port in each.get("ports", ()))
        return [
            PublishedPort(name, "".join(address), int(number))
            for name, (*address, number, target) in ports
            if int(target) == PORT
        ]

    def settings(self, service: str) -> tuple[Definition, str | None]:
        """Return the definition of a service, and the text of its ``env_file``."""
        definition = self.services[service]
        return definition, self.files.get(f"{self.application_of(service)}/{definition.get('env_file')}")

    def uploads(self, service: str) -> dict[str, str]:
        """Return the contents of the project's files that a service has in its container, by their path there."""
        definition, application = self.services[service], self.application_of(service)
        mounts = [volume.split(":")[:2] for volume in definition.get("volumes", ()) if volume.startswith("./")]
        mounts += (
            [source, posixpath.join("/run/secrets", use.get("target", use["source"]))]
            for kind in ("secrets", "configs")
            for use in definition.get(kind, ())
            if (source := self.applications[application][kind][use["source"]].get("file"))
        )
        roots = {posixpath.normpath(f"{application}/{source}"): target for source, target in mounts}
        return {
            target + path.removeprefix(root): text
            for root, target in roots.items()
            for path, text in self.files.items()
            if f"{path}/".startswith(f"{root}/")
        }


def is_server(project: Project, program: str) -> bool:
    """Whether a program runs until it is stopped."""
    return program in project.services and project.services[program]["command"][0] == "serve"


def _as_yaml(file: dict[str, Any]) -> str:
    return yaml.safe_dump(file, sort_keys=False, default_flow_style=None, width=116)
