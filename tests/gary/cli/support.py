"""Sample agent responses, and a helper that runs the CLI against a fake agent."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from typer.testing import CliRunner, Result

from gary.cli.app import app
from gary.model.identity import pseudonym
from tests.gary.agent_double import CLUSTER, AgentDouble

SHOP = pseudonym("shop", CLUSTER)
COMPOSE = """\
name: shop
services:
  web:
    image: nginx
    deploy:
      replicas: 2
"""


def a_slot(slot: str, state: str, node: str = "a", **more: object) -> dict[str, object]:
    placement = {"node": node * 32 or None, "node_name": f"node-{node}" if node else None}
    return (
        {"slot": slot, "service": slot.split("/")[0], "state": state}
        | placement
        | {"generation": 1, "current": True, "reason": "", "restarts": 0, "container": None, "ports": []}
        | {"reason_code": "other" if more.get("reason") else "none"}
        | more
    )


def a_service(name: str = "web", **more: object) -> dict[str, object]:
    counts = dict.fromkeys(("wanted", "healthy", "exited", "updated", "containers"), 0)
    spec = {"image": "nginx", "pin": None, "runtime": "docker", "labels": {}, "stopped": False, "is_claim": False}
    return {"name": name, **counts, **spec, **more}


def a_missing(slot: str, detail: str, declined: Mapping[str, int] = {}) -> dict[str, object]:
    return {"slot": slot, "asked": sum(declined.values()), "declined": dict(declined), "detail": detail}


def some_content(name: str, held_by: Sequence[str], **more: object) -> dict[str, object]:
    """Return the row of an image or a large file."""
    copies = {"held_by": list(held_by), "wanted": 2, "reason": "", "stored_bytes": 0}
    return {"name": name, "origin": "local", **copies, **more}


def _verdict(state: str) -> dict[str, object]:
    return {"state": state, "converged": state == "whole", "problems": [], "other_problems": []}


def a_status(state: str, *slots: Mapping[str, object], generation: int = 1, **more: object) -> dict[str, Any]:
    healthy = sum(slot["state"] == "healthy" for slot in slots)
    empty = (
        *("domains", "failures", "updates", "ingress", "addresses", "operators", "external_secrets", "missing", "data"),
        *("images", "moves", "schedules", "large_files", "networks", "without_network", "one_offs"),
        *("grants", "violations"),
    )
    return {
        "name": "shop",
        "id": "0",
        "generation": generation,
        "stamp": f"{generation}-a",
        "services": [a_service(wanted=len(slots), healthy=healthy, updated=healthy)],
        "slots": list(slots),
        "rolled_back_from": None,
        "unlisted": {},
        "members": [{"name": "node-a", "node": "a" * 32, "role": "runner", "status": "alive", "trouble": ""}],
        "resilience": {"wanted": 3, "have": 1},
        **_verdict(state),
        **{key: [] for key in empty},
    } | more


def a_summary(name: str = "shop", state: str = "whole", **more: object) -> dict[str, Any]:
    """Return a row of ``gary ps``."""
    counts = {"generation": 1, "services": 1, "stopped": 0, "wanted": 2, "healthy": 2, "exited": 0}
    places = {"members": ["node-a"], "nodes": ["node-a"], "domains": [], "floating_addresses": [], "ports": []}
    return {"name": name, "id": "0", **counts, **places, **_verdict(state), **more}


def a_listing(*summaries: Mapping[str, object], **more: object) -> dict[str, Any]:
    """Return an agent's reply to ``ps``."""
    return {"deployments": list(summaries), "elsewhere": [], "unanswered": [], **more}


def some_endpoints(*endpoints: Mapping[str, object]) -> dict[str, Any]:
    empty = {"ingress": [], "addresses": [], "names": [], "name": "shop", "replicas": [], "unreported": []}
    return {"endpoints": list(endpoints), **empty}


DEPLOYED = {
    "name": "shop",
    "id": "0",
    "generation": 1,
    "created": True,
    "changes": [{"service": "web", "action": "add", "detail": "2 replicas of nginx"}],
    "notes": [],
    "warnings": [],
    "with_new_mounts": [],
    "durable_on": ["node-a", "node-b"],
    "without_network": [],
}
REMOVED = {"removed": "shop", "has_replicated_data": False, "data_hosts": [], "kept_data": []}
RELEASED = {"released": "web/1", "to": None, "left": []}
WHOLE = a_status("whole", a_slot("web/1", "healthy"), a_slot("web/2", "healthy", "b"))


def gary(agent: AgentDouble, *arguments: str | Path, text: str | None = None) -> Result:
    """Run the CLI in this process against ``agent``, with ``text`` as its standard input."""
    environment = {"GARY_SOCKET": str(agent.socket_path)}
    return CliRunner().invoke(app, list(map(str, arguments)), input=text, env=environment, catch_exceptions=False)
