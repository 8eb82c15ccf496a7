"""The table of ``gary nodes`` and its columns."""

from __future__ import annotations

from collections.abc import Sequence, Set

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, ratio, rows_of, short_id
from gary.cli.output.styles import BAD, DIM, GOOD, node_label, styled_state
from gary.cli.output.tables import TextTable
from gary.cli.status.problems_output import causes_with_fixes
from gary.core.commands.node_names import listed

_GIB = 1024**3
_LEGEND = "CPUS and MEMORY are reserved/total; a container reserves 32 MiB by default."


def nodes_table(answer: Answer) -> RenderableType:
    nodes = rows_of(answer, "nodes")
    labels = ["LABELS"] if any(as_mapping(node.get("labels")) for node in nodes) else []
    table = TextTable(
        *("NAME", "STATUS", "CONDITIONS", "ADDRESS", "CONTAINERS", "CPUS", "MEMORY", "RUNTIMES", *labels, "NODE"),
        prose=labels,
        spare=("NODE", "RUNTIMES", *labels, "CONDITIONS", "ADDRESS", "CPUS", "MEMORY", "CONTAINERS"),
    )
    for node in nodes:
        table.add(
            node_label(node),
            _status(node),
            _conditions(node),
            cell(node.get("address")),
            ratio(node.get("containers"), node.get("containers_max")),
            ratio(node.get("cpus_reserved"), node.get("cpus")),
            _memory(node.get("memory_reserved_bytes"), node.get("memory_bytes")),
            ", ".join(as_strings(node.get("runtimes"))),
            *([_labels(node)] if labels else []),
            short_id(node.get("node")),
        )
    lines = [*(line for node in nodes for line in causes_with_fixes(node)), *_capability_lines(nodes)]
    return Group(table, Text(_LEGEND, DIM), *([""] if lines else []), *map(Text, lines))


def _is_described(node: Answer) -> bool:
    """Whether the node is live and its profile has arrived. Otherwise its fields are outdated or empty."""
    return node.get("status") in ("alive", "suspect") and any(map(node.get, ("containers_max", "cpus", "accepting")))


def _status(node: Answer) -> Text:
    status = styled_state(node.get("status"))
    if node.get("only_votes") is True:
        status.append(", only votes", DIM)
    if node.get("drained") is True:
        status.append(", drained", DIM)
    elif _is_described(node) and node.get("accepting") is False:
        status.append(", draining", DIM)
    if rows_of(node, "problems"):
        status.append(", faulty", BAD)
    if missed_by := len(list(as_strings(node.get("missed_by")))):
        status.append(f", missed by {missed_by}", DIM)
    return status


def _conditions(node: Answer) -> Text:
    """Return ``ok``, or which of the engine, the storage and the network have failed."""
    conditions = as_mapping(node.get("conditions"))
    if failed := [cell(name) for name, is_met in conditions.items() if not is_met]:
        return Text(f"{', '.join(failed)} failed", BAD)
    return Text("ok", GOOD) if conditions else Text("-")


def _labels(node: Answer) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted(as_mapping(node.get("labels")).items()))


def _memory(reserved: object, total: object) -> str:
    """Format memory such as ``0.25/7.75 GiB``."""
    if not isinstance(reserved, int) or not isinstance(total, int):
        return ""
    return "/".join(f"{round(size / _GIB, 2 if size < 10 * _GIB else 1):g}" for size in (reserved, total)) + " GiB"


def _obstacles(node: Answer, cluster_runtimes: Set[str]) -> list[str]:
    """Return the reasons, apart from its limits and its policy, why a live node declines some replicas."""
    runtimes, ports = set(as_strings(node.get("runtimes"))), list(as_strings(node.get("host_ports")))
    found = (
        [f"no {name} runtime" for name in sorted(cluster_runtimes - runtimes)] if runtimes else ["no engine responds"]
    )
    found += ["no private networks"] if node.get("private_networks") is False else []
    return found + ([f"host ports in use: {listed(ports)}"] if ports else [])


def _declined(node: Answer) -> list[str]:
    """Return what a node declines, with the exceptions. Beside ``all``, only kinds with exceptions are listed."""
    kinds = as_strings(node.get("declines"))
    exceptions = {
        kind: f" {word} {', '.join(values)}"
        for kind, word, key in (
            ("bind-mounts", "outside", "bind_dirs"),
            ("foreign-resources", "except", "allowed_resources"),
        )
        if (values := as_strings(node.get(key)))
    }
    return [kind + exceptions.get(kind, "") for kind in kinds if "all" not in kinds or kind in ("all", *exceptions)]


def _capability_lines(nodes: Sequence[Answer]) -> list[str]:
    """Return the lines below the table that list each node's platform, emulation, GPUs, and what it declines or lacks.

    Nodes with the same capabilities share a line. The platform is shown only if the cluster has several.
    """
    is_mixed = len({cell(node["platform"]) for node in nodes if node.get("platform")}) > 1
    runtimes = {name for node in nodes for name in as_strings(node.get("runtimes"))}
    names_by_capabilities: dict[str, list[str]] = {}
    for node in (node for node in nodes if node.get("only_votes") is not True):
        declined = _declined(node)
        capabilities = [cell(node["platform"])] if is_mixed and node.get("platform") else []
        capabilities += [f"emulates {platform}" for platform in as_strings(node.get("emulates"))]
        capabilities += ["has GPUs"] if node.get("gpus") else []
        capabilities += [f"declines {', '.join(declined)}"] if declined else []
        capabilities += _obstacles(node, runtimes) if _is_described(node) else []
        if capabilities:
            names_by_capabilities.setdefault("; ".join(capabilities), []).append(cell(node.get("name")))
    return [f"{', '.join(names)}: {capabilities}" for capabilities, names in names_by_capabilities.items()]
