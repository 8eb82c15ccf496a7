"""Read the registry credentials that ``docker login`` stored.

The order is Docker's: the registry's credential helper, else the credential store, else ``config.json``.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
from collections.abc import Collection, Mapping
from typing import Any, Final

from gary.cli.images.early_connection import docker_config_file
from gary.cli.terminal import print_stderr
from gary.text.text_files import read_text
from gary.transfer.base import RegistryCredentials

HELPER_TIMEOUT_S: Final = 60.0
"""The timeout for a Docker credential helper. It is long because the helper may prompt for a passphrase."""
DEFAULT_REGISTRY: Final = "https://index.docker.io/v1/"
"""The key under which Docker stores the credentials for Docker Hub, which is used for image names without a host."""
_FIELDS: Final = ("username", "password", "identitytoken", "registrytoken")


def read_credentials(images: Collection[str]) -> dict[str, RegistryCredentials]:
    """Return the registry credentials for each image that has some.

    Unreadable credentials cause only a warning, because the image may be public.
    """
    file = docker_config_file()
    if not os.access(file, os.F_OK):
        return {}
    found = {}
    for registry in sorted(set(map(registry_of, images))):
        try:
            if fields := _fields(_mapping(json.loads(read_text(file).strip() or "{}")), registry):
                found[registry] = RegistryCredentials({**fields, "serveraddress": registry})
        except (OSError, ValueError, subprocess.TimeoutExpired) as error:
            print_stderr(f"warning: cannot get the credentials for registry {_host(registry)} from {file}: {error}")
    return {image: found[registry_of(image)] for image in images if registry_of(image) in found}


def registry_of(image: str) -> str:
    first, slash, _ = image.partition("/")
    is_host = slash and ("." in first or ":" in first or first == "localhost" or first != first.lower())
    return first if is_host and _host(DEFAULT_REGISTRY) not in (first, f"index.{first}") else DEFAULT_REGISTRY


def _fields(config: Mapping[str, Any], registry: str) -> dict[str, str]:
    helper = _mapping(config.get("credHelpers")).get(registry, config.get("credsStore"))
    found = _from_helper(f"docker-credential-{helper}", registry) if helper else _from_config_file(config, registry)
    return {name: str(found[name]) for name in _FIELDS if found.get(name)}


def _from_config_file(config: Mapping[str, Any], registry: str) -> Mapping[str, Any]:
    auths = _mapping(config.get("auths"))
    entry = _mapping(auths.get(registry) or next((auths[key] for key in auths if _host(key) == _host(registry)), None))
    if not entry.get("auth"):
        return entry
    username, colon, password = base64.b64decode(str(entry["auth"])).decode().partition(":")
    if not colon:
        raise ValueError("invalid 'auth' value: expected NAME:PASSWORD in base64")
    return {**entry, "username": username, "password": password}


def _from_helper(program: str, registry: str) -> Mapping[str, Any]:
    done = subprocess.run(
        [program, "get"], input=registry, stdout=subprocess.PIPE, text=True, timeout=HELPER_TIMEOUT_S, check=False
    )
    if done.returncode and "credentials not found" in done.stdout:
        return {}
    if done.returncode:
        raise ValueError(f"credential helper {program} failed: {done.stdout.strip()[:200]}")
    answer = _mapping(json.loads(done.stdout))
    if answer.get("Username") == "<token>":
        return {"identitytoken": answer.get("Secret")}
    return {"username": answer.get("Username"), "password": answer.get("Secret")}


def _host(address: str) -> str:
    return address.removeprefix("https://").removeprefix("http://").partition("/")[0]


def _mapping(value: object) -> Mapping[str, Any]:
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise ValueError("expected a JSON object")
    return value
