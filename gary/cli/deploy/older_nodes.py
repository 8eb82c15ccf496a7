"""Refuse a deploy that a node with Gary 0.17 would accept, but misunderstand."""

from __future__ import annotations

from gary.cli.connection.client import Client
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.restarts import keeps_containers


def check_no_older_nodes(agent: Client, spec: Spec, *, is_partial: bool) -> None:
    """Such a node would remove the services that are not selected, and loads a dump only after a health check."""
    dumping = (each for each in spec.services if each.backup.dump)
    unchecked = [each.name for each in dumping if not each.healthcheck or each.healthcheck.test[:1] == ("NONE",)]
    if not (is_partial or unchecked):
        return
    rows = (row for row in agent.call(ops.NODES)["nodes"] if row["status"] not in ("left", "expelled"))
    # An agent with Gary 0.17 reports no versions.
    if any(not keeps_containers(str(row.get("version", "0.17"))) for row in rows):
        feature = "--service" if is_partial else f"a dump of {unchecked[0]} without a healthcheck"
        way = "deploy the whole application" if is_partial else "add a healthcheck"
        message = f"cannot deploy {spec.name}: {feature} needs Gary 0.18 on all nodes"
        raise CommandError(ErrorCode.REFUSED, message, f"upgrade the nodes that 'gary upgrade' lists, or {way}")
