"""Turn the service labels in which format 8 kept Gary's own settings into fields. No IO."""

from __future__ import annotations

from typing import Any, Final

_FLAGS: Final = {
    "gary.unless-stopped": ("is_unless_stopped", True),
    "gary.partition": ("is_heal_explicit", True),
    "gary.at-most-once": ("is_at_most_once", True),
    "gary.colocate": ("colocate", False),
}


def labels_to_fields(spec: dict[str, Any]) -> None:
    for service in spec["services"].values():
        labels = service.get("service_labels", {})
        service.update(field for label, field in _FLAGS.items() if labels.pop(label, None) is not None)
        if mark := labels.pop("gary.restart", ""):
            service["restart_mark"] = mark
        if (clock := labels.pop("gary.started", "")).isdecimal():
            service["start_clock"] = int(clock)
        if sites := labels.pop("gary.local-sites", ""):
            service["local_sites"] = sites.split()
        # An earlier release could scale a stopped service, and then kept the label.
        if (count := labels.pop("gary.stopped", "")) and service.get("replicas") == 0 and "mode" not in service:
            service["stopped"] = {"mode": "global"} if count == "global" else {"replicas": int(count)}
