"""List the shared networks that a file declares as ``external``. A spec does not tell them from named ones."""

from __future__ import annotations

from gary.compose.tree import Table, Text, entries_under, under
from gary.compose.values import flag
from gary.spec import Spec
from gary.spec.domains import PROXY_NETWORK


def external_networks(spec: Spec, tree: Table) -> frozenset[str]:
    """Return the names of those that must exist before the deploy. ``x-gary.domain`` creates the one that it needs."""
    has_domain = any(under(entry.value, "x-gary", "domain") for entry in entries_under(tree, "services").values())
    names = {network.external_name for network in spec.networks if _is_external(tree, network.name)}
    return frozenset(names - {PROXY_NETWORK} if has_domain else names)


def _is_external(tree: Table, key: str) -> bool:
    node = under(tree, "networks", key, "external")
    return isinstance(node, Table) or (isinstance(node, Text) and not node.null and flag(node.text))
