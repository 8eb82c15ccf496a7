"""Specs and backups of Gary 0.18 get today's dump recipes, and a backup names the files that it lacks."""

from __future__ import annotations

import json
from typing import Any

import pytest

from gary.core.backups.catalog import decode_manifest
from gary.migration.manifests import migrated_manifest
from gary.migration.specs import migrated_spec
from gary.spec import BackupMethod, DumpRecipe, fingerprint

MOUNTS = [
    {"type": "volume", "source": "data", "target": "/var/lib/postgresql"},
    {"type": "volume", "source": "exports", "target": "/exports"},
]


def stored(last_word: str) -> dict[str, Any]:
    method = {key: ["sh", "-ec", "an old script", last_word] for key in ("dump", "load")}
    return {"name": "shop", "services": {"db": {"image": "db", "mounts": MOUNTS, "backup": method}}}


@pytest.mark.parametrize("recipe", DumpRecipe)
def test_a_stored_script_becomes_its_recipe_and_own_commands_stay(recipe: DumpRecipe) -> None:
    (named,), (own,) = (migrated_spec(stored(word)).services for word in (f"gary-dump-{recipe}", "sh"))
    assert (named.backup, own.backup.load[2]) == (BackupMethod(recipe=recipe), "an old script")
    assert fingerprint(named) == fingerprint(own)


def test_an_old_backup_is_loaded_by_the_recipe_and_names_the_volume_that_it_has_saved_empty() -> None:
    names = (("dump", "db/1"), ("volume", "shop_data"), ("volume", "shop_exports"))
    parts = [{"kind": kind, "name": name, "slots": ["db/1"], "snapshot": "a" * 64} for kind, name in names]
    old = {
        "format": 1,
        "spec": stored("gary-dump-postgres"),
        "parts": parts,
        "content": "",
        "hosts": [],
        "left_out": [],
    }
    manifest = decode_manifest(migrated_manifest(json.dumps(old).encode()))
    assert (manifest.spec.services[0].backup.recipe, len(manifest.parts)) == (DumpRecipe.POSTGRES, 3)
    (line,) = manifest.left_out
    assert line.startswith("the files in shop_exports of db")
