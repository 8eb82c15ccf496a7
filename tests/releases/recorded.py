"""Reads the data that ``recording`` saved for each release."""

from __future__ import annotations

import json
import lzma
import sys
from functools import cache
from pathlib import Path
from types import ModuleType

from tests.releases.sources import Sources, unpack
from tests.releases.surface import Description

HERE = Path(__file__).parent


def releases() -> list[str]:
    """Return the versions that have a record."""
    return sorted(file.parent.name for file in HERE.glob("*/api.jsonl"))


def api(version: str) -> list[tuple[str, str, Description]]:
    """Return the module, name and description of each public name of the release."""
    return [tuple(json.loads(line)) for line in (HERE / version / "api.jsonl").read_text().splitlines()]


@cache
def examples(version: str) -> Sources:
    """Return the release's extension docs and example extensions, by path."""
    return unpack(lzma.decompress((HERE / version / "examples.tar.xz").read_bytes()))[1]


@cache
def extension(version: str, path: str) -> ModuleType:
    """Load a release's example extension, unchanged, as a third-party module that imports the current version."""
    module = ModuleType(f"extension_{version}_{path}".replace(".", "_").replace("/", "_"))
    sys.modules[module.__name__] = module  # Dataclasses look up their annotations there.
    exec(compile(examples(version)[path], f"{version}:{path}", "exec", dont_inherit=True), vars(module))
    return module
