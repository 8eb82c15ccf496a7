"""Converts the output of ``docker compose config`` and Gary's spec to one form, so that tests can compare them."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gary.spec import Service, Spec
from tests.engines.requirement import docker_compose, newest_compose


def write(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text, "utf-8")


def config(directory: Path, *arguments: str, environment: Mapping[str, str] = {}, is_new: bool = False) -> Any:
    """Run ``docker compose config`` in ``directory`` and return the parsed project.

    Compose 2 and 5 must agree on it, unless it ``is_new`` in Compose 5.
    """
    projects = []
    for program in [newest_compose()] if is_new else [docker_compose(), newest_compose()]:
        command = [program, *arguments, "config", "--format", "json"]
        variables = {"HOME": str(directory), **environment}
        done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        # Compose prints a valid Compose file, so each "$" is escaped as "$$".
        projects.append(json.loads(done.stdout.replace("$$", "$")))
    assert theirs(projects[0]) == theirs(projects[-1])
    return projects[0]


def ours(spec: Spec) -> dict[str, Any]:
    """Return the comparable fields of each service in Gary's ``spec``."""
    return {f"{spec.name}/{service.name}": _ours(service) for service in spec.services}


def theirs(project: Any) -> dict[str, Any]:
    """Return the comparable fields of each service in a project that Docker Compose printed."""
    return {f"{project['name']}/{name}": _theirs(service) for name, service in project["services"].items()}


def _ours(service: Service) -> dict[str, Any]:
    return {
        "image": service.image,
        "user": service.user,
        "command": None if service.command is None else list(service.command),
        "entrypoint": None if service.entrypoint is None else list(service.entrypoint),
        "environment": dict(service.environment),
        "labels": dict(service.labels),
        "ports": {(p.host_ip, str(p.host or ""), p.container, p.protocol) for p in (*service.ports, *service.ingress)},
        "mounts": {mount.target: (mount.source, mount.read_only) for mount in service.mounts},
        "test": list(service.healthcheck.test) if service.healthcheck else [],
        "logging": (service.log_driver, dict(service.log_options)),
        "dns": list(service.dns),
        "cap_add": set(service.cap_add),
        "networks": set(service.networks) - {"default"},
        "depends_on": {entry.service: (entry.condition, entry.required) for entry in service.depends_on},
    }


def _theirs(service: Any) -> dict[str, Any]:
    get = service.get
    return {
        "image": get("image", ""),
        "user": get("user", ""),
        "command": get("command"),
        "entrypoint": get("entrypoint"),
        "environment": {name: value for name, value in get("environment", {}).items() if value is not None},
        "labels": get("labels", {}),
        "ports": {(p.get("host_ip", ""), p.get("published", ""), p["target"], p["protocol"]) for p in get("ports", ())},
        "mounts": {
            entry["target"]: (entry.get("source", ""), entry.get("read_only", False)) for entry in get("volumes", ())
        },
        "test": get("healthcheck", {}).get("test", []),
        "logging": (get("logging", {}).get("driver", ""), get("logging", {}).get("options", {})),
        "dns": get("dns", []),
        "cap_add": set(get("cap_add", ())),
        "networks": set(get("networks", ())) - {"default"},
        "depends_on": {name: (entry["condition"], entry["required"]) for name, entry in get("depends_on", {}).items()},
    }
