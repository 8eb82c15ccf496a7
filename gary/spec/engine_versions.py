"""The keys that older engines would silently ignore, and the API version that each one needs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from gary.spec.engine_settings import SETTINGS
from gary.spec.model import Service

ApiVersion = tuple[int, int]
ApiNeed = tuple[ApiVersion, str]
"""An API version, and the Compose key that needs it."""

NO_API_NEED: Final[ApiNeed] = (0, 0), ""
START_INTERVAL_API: Final = (1, 44)
_SUBPATH_API: Final = (1, 45)
_RECURSIVE_READ_ONLY_API: Final = (1, 44)
_DOCKER_VERSIONS: Final = {(1, 43): "24", (1, 44): "25", (1, 45): "26", (1, 56): "29.8"}


def api_need(service: Service) -> ApiNeed:
    """Return the newest API version that a key of ``service`` needs."""
    return max((need for need in _needs(service) if need[0] > NO_API_NEED[0]), default=NO_API_NEED)


def _needs(service: Service) -> Iterator[ApiNeed]:
    if service.healthcheck and service.healthcheck.start_interval_s:
        yield START_INTERVAL_API, "healthcheck.start_interval"
    yield from ((SETTINGS[key].api, key) for key, _ in service.settings)
    for mount in service.mounts:
        if mount.subpath:
            yield _SUBPATH_API, "volume.subpath"
        if "recursive=readonly" in mount.flags:
            yield _RECURSIVE_READ_ONLY_API, "bind.recursive"


def lack_of_api(need: ApiNeed, present: ApiVersion) -> str:
    """Return why an engine with the API version ``present`` is too old, or an empty string."""
    (major, minor), key = need
    if present >= (major, minor):
        return ""
    return (
        f"{key} needs engine API {major}.{minor} (Docker {_DOCKER_VERSIONS[major, minor]}); the engine supports "
        f"{present[0]}.{present[1]}"
    )
