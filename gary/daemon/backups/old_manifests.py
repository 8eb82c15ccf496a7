"""Pass the manifest of an old backup through ``gary.migration``, which is imported only then."""

from __future__ import annotations

from gary.core.backups.catalog import has_earlier_format


def current_manifest(data: bytes) -> bytes:
    if not has_earlier_format(data):
        return data
    from gary.migration.manifests import migrated_manifest

    return migrated_manifest(data)
