"""Migrate a spec. No IO.

A migrated service must have the fingerprint that it had, or the upgrade would replace its containers.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any, Final

from gary.migration import copies, dump_recipes, mount_edits, service_labels, special_values, system_paths_and_ties
from gary.spec import Spec
from gary.spec.schema.application import keep_unknown, read_spec

PlainSpec = dict[str, Any]
"""The JSON form of a spec, which omits defaults. ``services`` maps each name to a service."""

STEPS: Final[tuple[Callable[[PlainSpec], None], ...]] = (
    service_labels.labels_to_fields,
    mount_edits.marks_to_fields,
    special_values.update_and_replicate,
    copies.drill_to_field,
    copies.duplicate_to_fields,
    dump_recipes.name_recipes,
)
"""Each step changes the plain form in place."""


def migrated_spec(plain: PlainSpec) -> Spec:
    """Return what a spec in a document of an earlier format means. Raises ``SpecError`` if it is invalid."""
    return system_paths_and_ties.as_stored(_after_steps(plain))


def migrated_spec_of_backup(plain: PlainSpec) -> Spec:
    """Like ``migrated_spec``, for the spec in a manifest. It has no containers and no replicated groups yet."""
    return system_paths_and_ties.unmarked(_after_steps(plain))


def _after_steps(plain: PlainSpec) -> Spec:
    plain = deepcopy(plain)
    for step in STEPS:
        step(plain)
    return read_spec(plain, keep_unknown)
