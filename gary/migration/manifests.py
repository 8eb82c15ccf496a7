"""Migrate the manifest of a backup when it is read. The repository is not changed. No IO."""

from __future__ import annotations

import json

from gary.core.backups.catalog import MANIFEST_FORMAT
from gary.core.deployments.documents.fact_values import UNREADABLE
from gary.migration.dump_recipes import emptied_mounts
from gary.migration.specs import migrated_spec_of_backup
from gary.spec import to_json
from gary.spec.codec import part_from_json
from gary.spec.readers import list_of


def migrated_manifest(data: bytes) -> bytes:
    """Return a manifest of format 1 in the current format. An invalid one stays as it is, for its reader to refuse."""
    plain = {"hostnames": {}, "completed_jobs": [], **json.loads(data)}
    try:
        spec, parts = migrated_spec_of_backup(plain["spec"]), list_of(part_from_json)(plain["parts"], "parts")
        plain |= {"spec": to_json(spec), "left_out": [*plain["left_out"], *emptied_mounts(spec, parts)]}
    except (*UNREADABLE, AttributeError):
        return data
    return json.dumps({**plain, "format": MANIFEST_FORMAT}).encode()
