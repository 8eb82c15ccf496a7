"""A spec as ``gary history --config`` shows it. No IO."""

from __future__ import annotations

from typing import Any, Final

from gary.spec import Spec
from gary.spec.plain_form import plain_spec

HIDDEN: Final = "(hidden)"
_CONFIDENTIAL: Final = frozenset({"payload", "value", "imprint", "replaces", "origin", "key", "token", "instance"})
"""The fields with a secret, with a digest from which it can be guessed, or with a proof of access."""
_OPEN_TO_VIEWERS: Final = frozenset(
    [
        "name",
        "image",
        "runtime",
        "mode",
        "platform",
        "type",
        "kind",
        "target",
        "source",
        "beside",
        "external",
        "external_name",
        "protocol",
        "host_ip",
        "networks",
        "network",
        "service",
        "condition",
        "order",
        "failure_action",
        "partition",
        "schedule",
        "pull_policy",
        "attribute",
        "digest",
    ]
)
"""The fields whose text a key with the role ``view`` may read. A variable can have been put into any other."""
_USERS_MAPS: Final = frozenset(
    {"environment", "labels", "service_labels", "log_options", "options", "sysctls", "settings", "links", "addresses"}
)
"""The fields whose keys users choose."""


def shown_spec(spec: Spec, *, with_values: bool) -> dict[str, Any]:
    """Return the spec as JSON without secrets. Without ``with_values``, variables and commands are hidden too."""

    def shown(field: str, value: Any) -> Any:
        if isinstance(value, list):
            return [shown(field, each) for each in value]
        if not isinstance(value, dict):
            return value if with_values or field in _OPEN_TO_VIEWERS or not isinstance(value, str) else HIDDEN
        if field == "services":
            return {name: shown("", each) for name, each in value.items()}
        if field in _USERS_MAPS:
            return value if with_values else dict.fromkeys(value, HIDDEN)
        is_open = field in ("constraints", "entries", "pin")
        return {key: shown(key, each) for key, each in value.items() if is_open or key not in _CONFIDENTIAL}

    found: dict[str, Any] = shown("", plain_spec(spec))
    return found
