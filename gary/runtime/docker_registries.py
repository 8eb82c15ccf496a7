"""What an engine is told for a registry, and what it says of one. No IO."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from gary.runtime.errors import RegistryTrouble
from gary.spec import Variant
from gary.transfer.base import Login
from gary.transfer.image_identity import platform_of

_SECRETS: Final = ("password", "auth", "identitytoken", "registrytoken")
_TROUBLES: Final = {
    RegistryTrouble.NO_PLATFORM: (
        r"no matching manifest|no match for platform|no image found in (manifest list|image index)|specified platform"
    ),
    RegistryTrouble.OUT_OF_REACH: (
        r"dial tcp|no such host|connection re|i/o timeout|timeout exceeded|handshake timeout|deadline exceeded|x509:"
        r"|tls:|https client|\beof$|too ?many ?requests|status:? 5\d\d|out of reach"
    ),
    RegistryTrouble.LOGIN_REFUSED: (
        r"unauthorized|access denied|(?<!permission )denied:|is denied|403 forbidden|no basic auth"
        r"|authentication required|authorization failed|invalid username"
    ),
    RegistryTrouble.NO_IMAGE: r"manifest unknown|name unknown|not found|invalid reference|must be lowercase",
}


def headers(login: Login | None) -> dict[str, str]:
    """The only place of a request where credentials are: engines log addresses."""
    if login is None:
        return {}
    return {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(dict(login.fields)).encode()).decode()}


def without_secrets(words: str, login: Login | None) -> str:
    """An engine passes on what a registry says, and that may repeat what it was sent."""
    if login is None:
        return words
    basic = base64.b64encode(f"{login.fields.get('username')}:{login.fields.get('password')}".encode()).decode()
    for secret in filter(None, (*headers(login).values(), basic, *map(login.fields.get, _SECRETS))):
        words = words.replace(secret, "…")
    return words


def trouble_in(words: str) -> RegistryTrouble | None:
    """None: they tell of none that is the registry's."""
    return next((trouble for trouble, pattern in _TROUBLES.items() if re.search(pattern, words.lower())), None)


def variants_of(platforms: Iterable[Mapping[str, Any]]) -> tuple[Variant, ...]:
    """Of a list of manifests. Attestations stand in it as ``unknown/unknown``."""
    named = {platform_of(one) for one in platforms if one.get("os") not in (None, "", "unknown")}
    return tuple(Variant(platform) for platform in sorted(named))
