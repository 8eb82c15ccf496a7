"""The table of ``gary nodes`` and its columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import DIM, as_mapping, as_strings, cell, node_label, ratio, rows_of, short_id, styled_state
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.cli.client import Answer


def nodes_table(answer: Answer) -> RenderableType:
    table = TextTable(
        *("NAME", "STATUS", "ADDRESS", "CONTAINERS", "CPUS", "MEMORY", "RUNTIMES", "LABELS", "NODE"),
        prose=("LABELS",),
        spare=("NODE", "RUNTIMES", "LABELS", "CPUS", "MEMORY", "CONTAINERS"),
    )
    for node in rows_of(answer, "nodes"):
        status = styled_state(node.get("status"))
        if node.get("status") == "alive" and node.get("accepting") is False:
            status.append(", not accepting containers", DIM)
        missed_by = len(list(as_strings(node.get("missed_by"))))
        if missed_by:
            status.append(f", missed by {missed_by}", DIM)
        table.add(
            node_label(node),
            status,
            cell(node.get("address")),
            ratio(node.get("containers"), node.get("containers_max")),
            cell(node.get("cpus")),
            format_size(node.get("memory_bytes")),
            ", ".join(as_strings(node.get("runtimes"))),
            ", ".join(f"{key}={value}" for key, value in sorted(as_mapping(node.get("labels")).items())),
            short_id(node.get("node")),
        )
    lines = _capability_lines(rows_of(answer, "nodes"))
    return Group(table, "", *map(Text, lines)) if lines else table


def _capability_lines(nodes: Sequence[Answer]) -> list[str]:
    """Return the lines below the table that list each node's platform, emulation, GPUs and declined features.

    Nodes with the same capabilities share a line. The platform is shown only if the cluster has several.
    """
    is_mixed = len({cell(node["platform"]) for node in nodes if node.get("platform")}) > 1
    names_by_capabilities: dict[str, list[str]] = {}
    for node in nodes:
        directories = ", ".join(as_strings(node.get("bind_dirs")))
        declined = [
            f"{feature} outside {directories}" if feature == "bind-mounts" and directories else feature
            for feature in as_strings(node.get("declines"))
        ]
        capabilities = [cell(node["platform"])] if is_mixed and node.get("platform") else []
        capabilities += [f"emulates {platform}" for platform in as_strings(node.get("emulates"))]
        capabilities += ["has GPUs"] if node.get("gpus") else []
        capabilities += [f"declines {', '.join(declined)}"] if declined else []
        if capabilities:
            names_by_capabilities.setdefault("; ".join(capabilities), []).append(cell(node.get("name")))
    return [f"{', '.join(names)}: {capabilities}" for capabilities, names in names_by_capabilities.items()]
