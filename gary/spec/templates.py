"""Swarm's templates in a host name, such as ``{{.Node.Hostname}}``."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from gary.spec.limits import HOST_NAME, HOST_NAME_RULE
from gary.spec.model import Service

_MEANINGS: Final = {
    "Node.Hostname": "{host}",
    "Node.ID": "{node:.12}",
    "Service.Name": "{application}_{service}",
    "Service.ID": "{application}_{service}",
    "Task.Slot": "{slot}",
    "Task.Name": "{application}_{service}.{slot}",
    "Task.ID": "{service}-{slot}-{node:.6}",
}
TEMPLATE: Final = re.compile(r"\{\{\s*\.(" + "|".join(map(re.escape, _MEANINGS)) + r")\s*\}\}")
_CHARACTERS_MAX: Final = 64
"""Linux takes no longer name of a host."""


def host_name(written: str) -> str:
    """``written``, if it is the name of a host once its templates are filled in. Raises ``ValueError``."""
    filled = TEMPLATE.sub("x", written)
    if "{{" in filled:
        raise ValueError(f"has a template that is none of .{', .'.join(_MEANINGS)}")
    if not HOST_NAME.fullmatch(filled):
        raise ValueError(f"must be {HOST_NAME_RULE}")
    return written


def has_template(service: Service) -> bool:
    """Whether the containers of ``service`` may differ in the hostname that it gives them."""
    return "{{" in service.hostname


def on_host(service: Service, application: str, index: str, node: str, host: str) -> Service:
    """``service`` with the host name of one container. ``index``: its slot's last part; ``host``: its node's name."""
    if not has_template(service):
        return service
    filled = TEMPLATE.sub(lambda match: _MEANINGS[match[1]], service.hostname).format(
        application=application, service=service.name, slot=index[:12], node=node, host=host
    )
    return replace(service, hostname=filled[:_CHARACTERS_MAX])
