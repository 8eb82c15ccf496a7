"""An application with a canary in every secret, config and bind mount that a deploy uploads."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.engines.hosts import Host

SECRETS = ("small", "large", "variable", "external")
PLACES = (*SECRETS, "config", "inline", "file", "tree")
EXTERNAL = "shared-key"
_TARGETS = (*(f"/run/secrets/{name}" for name in SECRETS), "/config", "/inline", "/file", "/tree/large")
_PADDING = "\n" * 200_000
"""Makes a value too large to be stored inline in the deployment's document."""


def plant(file: dict[str, Any], directory: Path, words: Mapping[str, str]) -> Path:
    """Write ``file`` to ``directory``, with a canary from ``words`` mounted into ``web`` for each of ``PLACES``."""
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
    """Run ``gary command`` with ``value`` on stdin, assert that it succeeds, and return stdout and stderr."""
    done = host.agent.run(*command, stdin=value)
    assert done.exit_code == 0, done.talk
    return (done.output + done.talk).encode()


def read_inside(host: Host) -> bytes:
    """Return the contents of all planted files, as read in a container on ``host``."""
    return host.docker("exec", host.running()[0].id, "cat", *_TARGETS).encode()
