"""Locates the state directories that ``making`` has recorded."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
FOLDERS = {1: "0.1.0", 2: "0.2.0", 3: "format-3", 4: "format-4", 5: "format-5", 6: "0.14.0", 7: "0.15.0", 8: "0.16.0"}
"""The folder that has a state directory and a document of each format."""
UNRELEASED = {
    "format-3": "375f21f6ddf9a440c68a7ec683f2edd18d61d56b",
    "format-4": "42410abace3147db06b2b6ebf8752006ccde488c",
    "format-5": "fb38926dc85b67ed45871145fa33839ad0f0b441",
}
"""The commit that wrote each folder whose format was never the newest of a release."""
CONTEXTS = {"staging": ["root@staging.invalid"], "production": ["ops@node-1.invalid:2222", "node-2.invalid"]}
"""The hosts with which each laptop's contexts were created."""
CURRENT = "production"


def recorded_answers(archive: Path) -> Any:
    """Return the state that the writer of ``archive`` loaded from it."""
    return json.loads(archive.with_suffix("").with_suffix(".json").read_text())
