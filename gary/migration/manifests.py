"""Migrate the manifest of a backup when it is read. The repository is not changed. No IO."""

from __future__ import annotations

import json

from gary.core.backups.catalog import MANIFEST_FORMAT
from gary.core.deployments.documents.fact_values import UNREADABLE
from gary.migration.specs import migrated_spec_of_backup
from gary.spec import to_json


def migrated_manifest(data: bytes) -> bytes:
    """Return a manifest of format 1 in the current format. An invalid one stays as it is, for its reader to refuse."""
    plain = {"hostnames": {}, "completed_jobs": [], **json.loads(data)}
    try:
        plain["spec"] = to_json(migrated_spec_of_backup(plain["spec"]))
    except (*UNREADABLE, AttributeError):
        return data
    return json.dumps({**plain, "format": MANIFEST_FORMAT}).encode()
