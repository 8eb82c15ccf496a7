"""Tell a deploy which services have volumes that only their images declare, and warn about anonymous volumes."""

from __future__ import annotations

from collections.abc import Mapping
from posixpath import normpath
from typing import Any

from gary.spec import Pin, pin_from_json
from gary.spec.pinning import is_same_image


def with_image_volumes(
    spec: Mapping[str, Any], found: Mapping[str, list[str] | None], at_hand: Mapping[str, Pin], *, is_dry_run: bool
) -> tuple[Mapping[str, Any], list[str]]:
    """Return ``spec`` with such volumes in ``include_data``, and a warning if an image could not be inspected.

    ``found`` is from ``resolve``, by service. Where it has None, the image in the user's own engine may tell.
    """
    services, unknown = dict(spec["services"]), []
    for name in sorted(found.keys() & services.keys()):
        service = services[name]
        own = at_hand.get(service["image"])
        is_own = own is not None and "pin" in service and is_same_image(own, pin_from_json(service["pin"]))
        volumes = own.volumes if own and is_own and found[name] is None else found[name]
        if volumes is None:
            unknown.append(name)
        elif added := set(volumes) - {normpath(mount["target"]) for mount in service.get("mounts", ())}:
            services[name] = {**service, "include_data": sorted(added.union(service.get("include_data", ())))}
    names = ", ".join(unknown)
    fix = "a dry run pulls and builds nothing" if is_dry_run else "deploy again once it runs, to replicate that data"
    warnings = [f"cannot tell whether the image of {names} declares a volume; {fix}"] if unknown else []
    return {**spec, "services": services}, warnings


def anonymous_data_warning(service: str) -> str:
    return (
        f"{service} will not move if its host fails, unless it leaves its anonymous volumes unwritten; add "
        "'replicate: true' to its x-gary to keep copies, or 'partition: heal' if they are only a cache"
    )


def database_warning(service: str) -> str:
    return (
        f"{service} will not move if its host fails, because it has a database outside its mounts; give it a volume, "
        "or add 'partition: heal' to its x-gary if that is only a cache"
    )
