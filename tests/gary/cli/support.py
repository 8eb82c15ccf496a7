"""Sample agent responses, and a helper that runs the CLI against a fake agent."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from typer.testing import CliRunner, Result

from gary.cli.app import app
from gary.model.identity import pseudonym
from gary.model.reasons import code_of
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
    placement = {"node": node * 32, "node_name": node and f"node-{node}"}
    return (
        {"slot": slot, "service": slot.split("/")[0], "state": state}
        | placement
        | {"generation": "g1", "current": True, "reason": "", "restarts": 0, "ports": []}
        | {"reason_code": code_of(str(more.get("reason", ""))).value}
        | more
    )


def a_status(state: str, *slots: Mapping[str, object], generation: str = "g1", **more: object) -> dict[str, Any]:
    healthy = sum(slot["state"] == "healthy" for slot in slots)
    service = {"name": "web", "wanted": len(slots), "healthy": healthy, "updated": healthy, "image": "nginx"}
    return {
        "name": "shop",
        "id": "0",
        "generation": generation,
        "state": state,
        "services": [service | {"runtime": "docker"}],
        "slots": list(slots),
        "members": [{"node": "a" * 32, "name": "node-a", "role": "runner", "status": "alive"}],
        "missing": [],
        "resilience": {"wanted": 3, "have": 1},
    } | more


DEPLOYED = {
    "with_new_mounts": [],
    "name": "shop",
    "id": "0",
    "generation": "g1",
    "created": True,
    "changes": [{"service": "web", "action": "add", "detail": "2 replicas of nginx"}],
    "durable_on": ["node-a", "node-b"],
}
WHOLE = a_status("whole", a_slot("web/1", "healthy"), a_slot("web/2", "healthy", "b"))


def gary(agent: AgentDouble, *arguments: str | Path, text: str | None = None) -> Result:
    """Run the CLI in this process against ``agent``, with ``text`` as its standard input."""
    environment = {"GARY_SOCKET": str(agent.socket_path)}
    return CliRunner().invoke(app, list(map(str, arguments)), input=text, env=environment, catch_exceptions=False)
