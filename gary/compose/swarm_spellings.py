"""Rewrites the ``deploy`` section from the other spellings that Swarm accepts to the ones that Gary's readers expect.

The rules are those of ``cli/compose`` in docker/cli and of SwarmKit. Anything else passes through, to be judged later.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from gary.compose import values
from gary.compose.errors import Tell
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.spec.limits import COUNT_MAX, REPLICAS_MAX

Rewrite = Callable[[Node], Node | None]
"""None: the value means the same as leaving it out."""


def plain_deploy(deploy: Node, warn: Tell) -> Node:
    """``deploy`` with the same meaning. ``warn`` hears of values that Swarm accepts and ignores."""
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
            key: _rewritten(one.value, f"{path}.{key}".removeprefix("."), rules) for key, one in node.entries.items()
        }
        return replace(node, entries={key: Entry(node.entries[key].place, one) for key, one in found.items() if one})
    return node


def _word(rewrite: Callable[[str], str] = str) -> Rewrite:
    """An empty text, which an unset variable leaves, means the default."""

    def rule(node: Node) -> Node | None:
        if not isinstance(node, Text) or node.null:
            return node
        return replace(node, text=rewrite(node.text)) if node.text else None

    return rule


def _count(*, unlimited_above: int | None = None, unlimited_below: int | None = None) -> Rewrite:
    """A whole number in any form of YAML. One beyond a bound can never be reached, and becomes that bound."""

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


def _preference(node: Node, warn: Tell) -> Node | None:
    if not isinstance(node, Table):
        return node
    spread = under(node, "spread")
    if isinstance(spread, Text) and not spread.null and len(node.entries) == 1:
        try:
            values.attribute(spread.text)
        except ValueError:
            warn(spread.place, f"has no effect, as in Swarm: {spread.text[:64]!r} is not a label like node.labels.zone")
            return None
    return node if node.entries else None


def _unless_empty_list(node: Node) -> Node | None:
    return None if isinstance(node, Items) and not node.items else node


_RULES: Final[Mapping[str, Rewrite]] = {
    "mode": _word(),
    "endpoint_mode": _word(str.lower),
    "replicas": _count(),
    "labels[]": _word(),
    "placement.max_replicas_per_node": _count(unlimited_above=REPLICAS_MAX),
    "resources.limits.cpus": _word(),
    "resources.limits.pids": _count(unlimited_above=COUNT_MAX, unlimited_below=-1),
    "resources.reservations.cpus": _word(),
    "resources.reservations.generic_resources": _unless_empty_list,
    "restart_policy.condition": _word(),
    "restart_policy.max_attempts": _count(unlimited_above=COUNT_MAX),
    "update_config.failure_action": _word(),
    "update_config.parallelism": _count(unlimited_above=REPLICAS_MAX),
    # Swarm never rolls back a rollback: it pauses.
    "rollback_config.failure_action": _word(lambda action: "pause" if action == "rollback" else action),
    "rollback_config.parallelism": _count(unlimited_above=REPLICAS_MAX),
}
