"""Validate and expand Swarm templates in a container's host name, such as ``{{.Node.Hostname}}``."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from gary.spec.limits import HOST_NAME, HOST_NAME_RULE
from gary.spec.model import Service

_EXPANSIONS: Final = {
    "Node.Hostname": "{host}",
    "Node.ID": "{node:.12}",
    "Service.Name": "{application}_{service}",
    "Service.ID": "{application}_{service}",
    "Task.Slot": "{slot}",
    "Task.Name": "{application}_{service}.{slot}",
    "Task.ID": "{service}-{slot}-{node:.6}",
}
TEMPLATE: Final = re.compile(r"\{\{\s*\.(" + "|".join(map(re.escape, _EXPANSIONS)) + r")\s*\}\}")
_CHARACTERS_MAX: Final = 64
"""The Linux limit for a host name."""


def host_name(written: str) -> str:
    """Return ``written`` if it is a valid host name once its templates are expanded.

    Raises ``ValueError`` otherwise.
    """
    filled = TEMPLATE.sub("x", written)
    if "{{" in filled:
        raise ValueError(f"unsupported template in the host name: expected one of .{', .'.join(_EXPANSIONS)}")
    if not HOST_NAME.fullmatch(filled):
        raise ValueError(f"must be {HOST_NAME_RULE}")
    return written


def has_template(service: Service) -> bool:
    """Whether the service's ``hostname`` contains a template, so that it may differ between containers."""
    return "{{" in service.hostname


def on_host(service: Service, application: str, index: str, node: str, host: str) -> Service:
    """Return ``service`` with the templates in its ``hostname`` expanded for one container.

    ``index`` is the last part of the replica's slot, ``node`` is the node's id, and ``host`` is the node's name.
    """
    if not has_template(service):
        return service
    filled = TEMPLATE.sub(lambda match: _EXPANSIONS[match[1]], service.hostname).format(
        application=application, service=service.name, slot=index[:12], node=node, host=host
    )
    return replace(service, hostname=filled[:_CHARACTERS_MAX])
