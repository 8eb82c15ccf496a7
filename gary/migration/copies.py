"""Give drills and duplicates their fields.

Until 0.18, a drill was the service label ``gary.drill``, with five words. A duplicate had the service label
``gary.copy-of``, and was isolated while its backup settings had a secret named ``gary.backup-of.APP``. Service labels
and backup settings are not part of a fingerprint.
"""

from __future__ import annotations

import re
from typing import Any, Final

from gary.spec.drills import drill_name
from gary.spec.isolation import exposed_services
from gary.spec.schema.application import keep_unknown, read_spec

_DRILL: Final = re.compile(r"(\S+) (\S+) ([0-9a-f]+) ([0-9a-f]+) (kept|temporary)")
_LENT: Final = "gary.backup-of."


def drill_to_field(spec: dict[str, Any]) -> None:
    found = _DRILL.fullmatch(_take_label(spec, "gary.drill"))
    if found is None or drill_name(found[1]) != spec["name"]:
        return
    spec["drill"] = dict(zip(("original", "node", "token", "instance"), found.groups(), strict=False))
    spec["drill"]["is_kept"] = found[5] == "kept"
    for service in spec["services"].values():
        service["is_isolated"] = True


def duplicate_to_fields(spec: dict[str, Any]) -> None:
    """A rollback may have put the original's settings into a spec without isolation. Such a service is stopped."""
    original, secret = _take_label(spec, "gary.copy-of"), spec.get("backup", {}).get("secret", {}).get("name", "")
    if secret.startswith(_LENT):
        original, source = secret.removeprefix(_LENT), spec.pop("backup")
        if "restore" in spec:
            spec["restore"]["source"] = source
    if not original or "drill" in spec:
        return
    spec["copy_of"] = original
    for service in filter(_is_cut_off, spec["services"].values()):
        service["is_isolated"] = True
    for name in exposed_services(read_spec(spec, keep_unknown)):
        spec["services"][name] |= {"mode": "replicated", "replicas": 0}


def _take_label(spec: dict[str, Any], name: str) -> str:
    """Remove a label from all services, and return its value."""
    values = [service.get("service_labels", {}).pop(name, "") for service in spec["services"].values()]
    return next(filter(None, values), "")


def _is_cut_off(service: dict[str, Any]) -> bool:
    """Whether the service has the settings that 0.18 gave to each one that it isolated."""
    has_logging = (service.get("log_driver"), service.get("log_options")) == ("json-file", {"max-size": "10m"})
    return has_logging and service.get("settings", {}).get("oom_score_adj") == 1000
