"""An application with a canary in everything that goes along with it."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.engines.agents import CLI_TIMEOUT_S
from tests.engines.hosts import Host
from tests.engines.releases import PRESENT

SECRETS = ("small", "large", "variable", "external")
PLACES = (*SECRETS, "config", "inline", "file", "tree")
EXTERNAL = "shared-key"
_TARGETS = (*(f"/run/secrets/{name}" for name in SECRETS), "/config", "/inline", "/file", "/tree/large")
_PADDING = "\n" * 200_000
"""With it a value is too large for a document."""


def plant(file: dict[str, Any], directory: Path, words: Mapping[str, str]) -> Path:
    """Write ``file`` into ``directory``, so that its service ``web`` mounts the word of each of ``PLACES``."""
    (directory / "tree").mkdir(exist_ok=True)
    for name, text in {
        "small": words["small"],
        "large": words["large"] + _PADDING,
        ".env": f"TOKEN={words['variable']}\n",
        "config": words["config"],
        "file": words["file"],
        "tree/large": words["tree"] + _PADDING,
    }.items():
        (directory / name).write_text(text)
    secrets = {
        "small": {"file": "./small"},
        "large": {"file": "./large"},
        "variable": {"environment": "TOKEN"},
        "external": {"external": True, "name": EXTERNAL},
    }
    configs = {"config": {"file": "./config"}, "inline": {"content": words["inline"]}}
    mounted = {"secrets": list(secrets), "configs": list(configs), "volumes": ["./file:/file:ro", "./tree:/tree:ro"]}
    services = file["services"] | {"web": file["services"]["web"] | mounted}
    path = directory / "compose.yaml"
    path.write_text(json.dumps(file | {"services": services, "secrets": secrets, "configs": configs}, indent=2))
    return path


def piped(host: Host, value: str, *command: str) -> bytes:
    """All that ``gary command`` says with ``value`` as its input. It has to succeed."""
    entering = host.machine.entering(PRESENT.command(*command), {"GARY_SOCKET": f"{host.agent.directory}/agent.sock"})
    done = subprocess.run(entering, input=value.encode(), capture_output=True, timeout=CLI_TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def read_inside(host: Host) -> bytes:
    """What a container on ``host`` finds at all those places."""
    return host.docker("exec", host.running()[0].id, "cat", *_TARGETS).encode()
