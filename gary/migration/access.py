"""Give the ``operators`` and ``guests`` facts all their fields. No IO.

Format 8 wrote a limited grant and a preview's creator as revocations with trailing values. It marked a preview's
endpoint by the name ``APPLICATION_SERVICE``, and left out the trailing fields that a release did not have.
"""

from __future__ import annotations

from typing import Any

from gary.model.roles import Role
from gary.spec.limits import HOST_NAME, NAME


def grant(key: str, value: Any) -> list[Any]:
    is_granted, by, watchword, *more = value
    match more:
        case [int(), int(), bool()]:
            return list(value)
        case [[limited_watchword, int(role), int(expires_s)], *_] if is_granted is False:
            return [True, by, limited_watchword, role, expires_s, False]
        case [int(role), *marks] if is_granted is False:
            return [False, by, watchword, role, 0, marks[:1] == ["creator"]]
    return [is_granted, by, watchword, Role.ADMIN.value, 0, False]


def endpoint(key: str, value: Any) -> list[Any]:
    """The key is ``NODE/APPLICATION_ID.SERVICE/INDEX``. A preview's node records its aliases again."""
    service, aliases, is_healthy, has_virtual, *more = value
    breaks, application, host_name, boot_epoch, is_proxy, routing, is_preview = [*more, *[None] * 7][:7]
    application = application if isinstance(application, str) and NAME.fullmatch(application) else ""
    host_name = host_name if isinstance(host_name, str) and HOST_NAME.fullmatch(host_name) else ""
    own_name = key.split("/")[1].partition(".")[2]
    is_preview = is_preview is True or service == f"{application}_{own_name}"
    names = [own_name if is_preview else service, aliases]
    container = [is_healthy, has_virtual, breaks or 0, application, host_name, boot_epoch or 0]
    return [*names, *container, is_proxy is True, routing, is_preview]
