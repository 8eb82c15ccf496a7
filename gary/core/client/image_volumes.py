"""Tell a deploy which services have volumes that only their images declare, and warn about anonymous volumes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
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
        f"{service} has an anonymous volume, so it starts EMPTY on another host if its host fails; to wait for that "
        "host, add 'partition: hold' to its x-gary, or 'partition: heal' if the volume is only a cache"
    )


def anonymous_data_warnings(services: Iterable[str], answer: Mapping[str, Any]) -> list[str]:
    """Return a warning for each of ``services``, unless the deploy's ``answer`` has it, or says that it is safe."""
    safe = {row["service"] for row in answer.get("host_loss", ()) if row["outcome"] != "not_replicated"}
    warnings = (anonymous_data_warning(service) for service in services if service not in safe)
    return [warning for warning in warnings if warning not in answer.get("warnings", ())]
