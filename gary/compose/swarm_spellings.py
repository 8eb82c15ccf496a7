"""Normalize the alternative spellings that Swarm accepts in the ``deploy`` section to those that Gary's parsers expect.

The rules follow ``cli/compose`` in docker/cli, and SwarmKit. All other values pass through and are validated later.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from gary.compose import values
from gary.compose.errors import WarnAt
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.spec.limits import COUNT_MAX, REPLICAS_MAX

Rewrite = Callable[[Node], Node | None]
"""A function that normalizes one YAML value. It returns None if the value is equivalent to omitting the key."""


def normalized_deploy(deploy: Node, warn: WarnAt) -> Node:
    """Return the ``deploy`` section with Swarm's spellings normalized. ``warn`` is called for values that Swarm
    ignores.
    """
    rules: Mapping[str, Rewrite] = {**_RULES, "placement.preferences[]": partial(_preference, warn=warn)}
    return _rewritten(deploy, "", rules) or deploy


def _rewritten(node: Node, path: str, rules: Mapping[str, Rewrite]) -> Node | None:
    if path in rules:
        return rules[path](node)
    if isinstance(node, Items):
        items = (_rewritten(item, f"{path}[]", rules) for item in node.items)
        return replace(node, items=tuple(item for item in items if item))
    if isinstance(node, Table):
        found = {
            key: _rewritten(child.value, f"{path}.{key}".removeprefix("."), rules)
            for key, child in node.entries.items()
        }
        return replace(
            node, entries={key: Entry(node.entries[key].place, child) for key, child in found.items() if child}
        )
    return node


def _string(rewrite: Callable[[str], str] = str) -> Rewrite:
    """Return a rule that applies ``rewrite`` to a string. An empty string, as left by an unset variable, is dropped."""

    def rule(node: Node) -> Node | None:
        if not isinstance(node, Text) or node.null:
            return node
        return replace(node, text=rewrite(node.text)) if node.text else None

    return rule


def _count(*, unlimited_above: int | None = None, unlimited_below: int | None = None) -> Rewrite:
    """Return a rule that rewrites an integer in any YAML notation as a decimal, clamped to the given bounds.

    Values beyond a bound can never be reached in practice, so clamping does not change their meaning.
    """

    def rule(node: Node) -> Node:
        if not isinstance(node, Text):
            return node
        is_octal = node.is_bare and re.fullmatch(r"[+-]?0[0-7]{1,24}", node.text)
        number = int(node.text, 8) if is_octal else values.number(node.text)
        if number is None or number.denominator != 1:
            return node
        if unlimited_above is not None:
            number = min(number, unlimited_above)
        if unlimited_below is not None:
            number = max(number, unlimited_below)
        return replace(node, text=str(number))

    return rule


def _preference(node: Node, warn: WarnAt) -> Node | None:
    if not isinstance(node, Table):
        return node
    spread = under(node, "spread")
    if isinstance(spread, Text) and not spread.null and len(node.entries) == 1:
        try:
            values.attribute(spread.text)
        except ValueError:
            warn(
                spread.place,
                (
                    f"this preference is ignored, as in Swarm: {spread.text[:64]!r} is not a label such as "
                    "node.labels.zone"
                ),
            )
            return None
    return node if node.entries else None


def _unless_empty_list(node: Node) -> Node | None:
    return None if isinstance(node, Items) and not node.items else node


_RULES: Final[Mapping[str, Rewrite]] = {
    "mode": _string(),
    "endpoint_mode": _string(str.lower),
    "replicas": _count(),
    "labels[]": _string(),
    "placement.max_replicas_per_node": _count(unlimited_above=REPLICAS_MAX),
    "resources.limits.cpus": _string(),
    "resources.limits.pids": _count(unlimited_above=COUNT_MAX, unlimited_below=-1),
    "resources.reservations.cpus": _string(),
    "resources.reservations.generic_resources": _unless_empty_list,
    "restart_policy.condition": _string(),
    "restart_policy.max_attempts": _count(unlimited_above=COUNT_MAX),
    "update_config.failure_action": _string(),
    "update_config.parallelism": _count(unlimited_above=REPLICAS_MAX),
    # Swarm never rolls back a rollback: it pauses.
    "rollback_config.failure_action": _string(lambda action: "pause" if action == "rollback" else action),
    "rollback_config.parallelism": _count(unlimited_above=REPLICAS_MAX),
}
