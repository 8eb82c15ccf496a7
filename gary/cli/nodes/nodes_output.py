"""The table of ``gary nodes`` and its columns."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import ratio, short_id
from gary.cli.output.styles import BAD, DIM, GOOD, node_label, styled_state
from gary.cli.output.tables import TextTable
from gary.cli.status.problems_output import causes_with_fixes
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodeRow, NodesReply

_GIB = 1024**3
_LEGEND = "CPUS and MEMORY are reserved/total; a container reserves 32 MiB by default."


def nodes_table(answer: NodesReply) -> RenderableType:
    nodes = [node for node in answer["nodes"] if "address" in node]
    labels = ["LABELS"] if any(node["labels"] for node in nodes) else []
    table = TextTable(
        *("NAME", "STATUS", "CONDITIONS", "ADDRESS", "CONTAINERS", "CPUS", "MEMORY", "RUNTIMES", *labels, "NODE"),
        prose=labels,
        spare=("NODE", "RUNTIMES", *labels, "CONDITIONS", "ADDRESS", "CPUS", "MEMORY", "CONTAINERS"),
    )
    for node in nodes:
        table.add(
            node_label(node["name"], is_own=node["self"]),
            _status(node),
            _conditions(node),
            node["address"],
            ratio(node["containers"], node["containers_max"]),
            ratio(node["cpus_reserved"], node["cpus"]),
            _memory(node["memory_reserved_bytes"], node["memory_bytes"]),
            ", ".join(node["runtimes"]),
            *([_labels(node)] if labels else []),
            short_id(node["node"]),
        )
    for unseen in answer.get("unseen_nodes", ()):
        blanks = [""] * (4 + len(labels))
        table.add(unseen["name"], Text("unseen", BAD), "-", unseen["address"], *blanks, short_id(unseen["node"]))
    for gone in (node for node in answer["nodes"] if "address" not in node):
        table.add(gone["name"], styled_state(gone["status"]), "-", *[""] * (5 + len(labels)), short_id(gone["node"]))
    lines = [*(line for node in nodes for line in causes_with_fixes(node)), *_capability_lines(nodes)]
    return Group(table, Text(_LEGEND, DIM), *([""] if lines else []), *map(Text, lines))


def _is_described(node: NodeRow) -> bool:
    """Whether the node is live and its profile has arrived. Otherwise its fields are outdated or empty."""
    return node["status"] in ("alive", "suspect") and any((node["containers_max"], node["cpus"], node["accepting"]))


def _status(node: NodeRow) -> Text:
    status = styled_state(node["status"])
    if node["only_votes"]:
        status.append(", only votes", DIM)
    if node["drained"]:
        status.append(", drained", DIM)
    elif _is_described(node) and not node["accepting"]:
        status.append(", draining", DIM)
    if node["problems"]:
        status.append(", faulty", BAD)
    if missed_by := len(node["missed_by"]):
        status.append(f", missed by {missed_by}", DIM)
    return status


def _conditions(node: NodeRow) -> Text:
    """Return ``ok``, or which of the engine, the storage and the network have failed."""
    conditions = node["conditions"] or {}
    if failed := [name for name, is_met in conditions.items() if not is_met]:
        return Text(f"{', '.join(failed)} failed", BAD)
    return Text("ok", GOOD) if conditions else Text("-")


def _labels(node: NodeRow) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted(node["labels"].items()))


def _memory(reserved: int, total: int) -> str:
    """Format memory such as ``0.25/7.75 GiB``."""
    return "/".join(f"{round(size / _GIB, 2 if size < 10 * _GIB else 1):g}" for size in (reserved, total)) + " GiB"


def _obstacles(node: NodeRow, cluster_runtimes: Set[str]) -> list[str]:
    """Return the reasons, apart from its limits and its policy, why a live node declines some replicas."""
    runtimes, ports = set(node["runtimes"]), node["host_ports"]
    found = (
        [f"no {name} runtime" for name in sorted(cluster_runtimes - runtimes)] if runtimes else ["no engine responds"]
    )
    found += ["no private networks"] if not node["private_networks"] else []
    return found + ([f"host ports in use: {listed(ports)}"] if ports else [])


def _declined(node: NodeRow) -> list[str]:
    """Return what a node declines, with the exceptions. Beside ``all``, only kinds with exceptions are listed."""
    kinds = node["declines"]
    exceptions = {
        kind: f" {word} {', '.join(values)}"
        for kind, word, values in (
            ("bind-mounts", "outside", node["bind_dirs"]),
            ("foreign-resources", "except", node["allowed_resources"]),
        )
        if values
    }
    return [kind + exceptions.get(kind, "") for kind in kinds if "all" not in kinds or kind in ("all", *exceptions)]


def _capability_lines(nodes: Sequence[NodeRow]) -> list[str]:
    """Return the lines below the table that list each node's platform, emulation, GPUs, and what it declines or lacks.

    Nodes with the same capabilities share a line. The platform is shown only if the cluster has several.
    """
    is_mixed = len({node["platform"] for node in nodes if node["platform"]}) > 1
    runtimes = {name for node in nodes for name in node["runtimes"]}
    names_by_capabilities: dict[str, list[str]] = {}
    for node in (node for node in nodes if not node["only_votes"]):
        declined = _declined(node)
        capabilities = [node["platform"]] if is_mixed and node["platform"] else []
        capabilities += [f"emulates {platform}" for platform in node["emulates"]]
        capabilities += ["has GPUs"] if node["gpus"] else []
        capabilities += [f"declines {', '.join(declined)}"] if declined else []
        capabilities += _obstacles(node, runtimes) if _is_described(node) else []
        if capabilities:
            names_by_capabilities.setdefault("; ".join(capabilities), []).append(node["name"])
    return [f"{', '.join(names)}: {capabilities}" for capabilities, names in names_by_capabilities.items()]
