"""An application with a canary in every secret, config and bind mount that a deploy uploads, and where to search."""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.engines.engines import request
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


def host_data(host: Host, since_s: float) -> Iterator[tuple[str, bytes]]:
    """Yield all that a host shows or has written since ``since_s``, except for the agent's own files."""
    engine = host.engine
    inspected = [engine.ask("GET", f"/containers/{each.id}/json") for each in engine.containers(running=False)]
    yield "inspection", json.dumps(inspected).encode()
    yield "engine's events", request(engine.socket, "GET", f"/events?since={since_s:.0f}&until={int(time.time())}")[1]
    yield "events", host.agent.read("/v1/events")
    yield "metrics", host.agent.read("/metrics")
    for process in (each for each in engine.proc.iterdir() if each.name.isdigit()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
            yield f"process {process.name}", (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
    yield "engine's disk", b"\n".join(_written_since(engine.log.parent, since_s))


def _written_since(directory: Path, since_s: float) -> Iterator[bytes]:
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):  # The file was removed with its container.
                if not path.is_symlink() and path.is_file() and path.stat().st_ctime >= since_s:
                    yield path.read_bytes()
