"""Tell a server, which should keep running, from a program that may finish. No IO."""

from __future__ import annotations

import re
from typing import Final

from gary.spec.domains import declared_domains
from gary.spec.model import Service

_DATABASE_IMAGE: Final = re.compile(r"(?:docker\.io/)?(?:library/)?(?:postgres|mariadb|mysql|mongo|redis)(?:[:@].*)?")
_DATABASE_PROGRAMS: Final = ("postgres", "mariadbd", "mysqld", "mongod", "redis-server")


def has_server_settings(service: Service) -> bool:
    """Whether the service has a setting that only works while it runs, or is the server of an official database image.

    It may still be a job, which the caller must rule out.
    """
    is_checked = service.healthcheck is not None and service.healthcheck.test[:1] != ("NONE",)
    is_published = bool(service.ports or service.ingress or service.floating_addresses or declared_domains(service))
    return is_checked or is_published or service.backup.has_dump or _runs_database(service)


def _runs_database(service: Service) -> bool:
    """These images also have the clients. Their entrypoints pass a command that begins with an option to the server."""
    if service.entrypoint is not None or not _DATABASE_IMAGE.fullmatch(service.image):
        return False
    return not service.command or service.command[0].startswith("-") or service.command[0] in _DATABASE_PROGRAMS
