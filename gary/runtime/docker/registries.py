"""Encodes registry credentials for the Docker API, and classifies registry errors. No IO."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from gary.runtime.errors import RegistryTrouble
from gary.spec import Variant
from gary.transfer.base import RegistryCredentials
from gary.transfer.images.image_identity import platform_of

_SECRETS: Final = ("password", "auth", "identitytoken", "registrytoken")
_RATE_LIMIT: Final = r"too ?many ?requests"
_ERROR_PATTERNS: Final = {
    RegistryTrouble.NO_PLATFORM: (
        r"no matching manifest|no match for platform|no image found in (manifest list|image index)|specified platform"
    ),
    RegistryTrouble.OUT_OF_REACH: (
        r"dial tcp|no such host|connection re|i/o timeout|timeout exceeded|handshake timeout|deadline exceeded|x509:"
        rf"|tls:|https client|\beof$|{_RATE_LIMIT}|status:? 5\d\d"
    ),
    RegistryTrouble.LOGIN_REFUSED: (
        r"unauthorized|access denied|(?<!permission )denied:|is denied|403 forbidden|no basic auth"
        r"|authentication required|authorization failed|invalid username"
    ),
    RegistryTrouble.NO_IMAGE: r"manifest unknown|name unknown|not found|invalid reference|must be lowercase",
}


def headers(login: RegistryCredentials | None) -> dict[str, str]:
    """Return the ``X-Registry-Auth`` header for the credentials. They never go into a URL, because engines log URLs."""
    if login is None:
        return {}
    return {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(dict(login.fields)).encode()).decode()}


def without_secrets(message: str, login: RegistryCredentials | None) -> str:
    """Redact credentials from an error message. The engine quotes the registry, which may echo the credentials."""
    if login is None:
        return message
    basic = base64.b64encode(f"{login.fields.get('username')}:{login.fields.get('password')}".encode()).decode()
    for secret in filter(None, (*headers(login).values(), basic, *map(login.fields.get, _SECRETS))):
        message = message.replace(secret, "…")
    return message


def classify_error(message: str) -> RegistryTrouble | None:
    """Classify an engine's error message as a kind of registry error. Return None if the registry is not the cause."""
    return next((trouble for trouble, pattern in _ERROR_PATTERNS.items() if re.search(pattern, message.lower())), None)


def is_rate_limit(message: str) -> bool:
    return re.search(_RATE_LIMIT, message.lower()) is not None


def variants_of(platforms: Iterable[Mapping[str, Any]]) -> tuple[Variant, ...]:
    """Return the platform variants in a manifest list. Attestations, listed as ``unknown/unknown``, are skipped."""
    named = {platform_of(entry) for entry in platforms if entry.get("os") not in (None, "", "unknown")}
    return tuple(Variant(platform) for platform in sorted(named))
