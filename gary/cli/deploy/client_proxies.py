"""Read the ``proxies`` of Docker's ``config.json``, which Compose turns into variables of every container."""

from __future__ import annotations

import json
import os
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.cli.images.early_connection import docker_config_file
from gary.text.text_files import TextFileError, read_text

_DEFAULT_ENGINE: Final = "unix:///var/run/docker.sock"


def proxy_variables() -> dict[str, str]:
    """Return the variables for this machine's engine, or else those of the entry ``default``. Raises ``BadInput``."""
    file = docker_config_file()
    try:
        text = read_text(file) if os.access(file, os.R_OK) else ""
    except TextFileError:  # Like Docker, go on without it. Reading the registries' credentials warns about that.
        return {}
    if '"proxies"' not in text:
        return {}
    try:
        proxies = json.loads(text).get("proxies") or {}
        chosen = proxies.get(os.environ.get("DOCKER_HOST") or _DEFAULT_ENGINE, proxies.get("default")) or {}
        written = {key.lower(): "".join([value or ""]) for key, value in chosen.items()}
    except (ValueError, AttributeError, TypeError, RecursionError) as error:
        raise BadInput(f"invalid proxies in {file}: expected JSON with an object of strings for each engine") from error
    lower = {f"{kind}_proxy": written.get(f"{kind}proxy", "") for kind in ("http", "https", "ftp", "no", "all")}
    return {spelling: value for name, value in lower.items() if value for spelling in (name, name.upper())}
