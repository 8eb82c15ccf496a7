"""Decide which builds are equal, and which may run at the same time. No IO.

A Dockerfile can name another service's image without saying so in the Compose file. Such builds keep their order.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from gary.compose import Build

_REFERENCE: Final = re.compile(r"^\s*FROM\s+(?:--\S+\s+)*(\S+)|\bfrom=([^\s,]+)", re.IGNORECASE | re.MULTILINE)
_CONTINUATION: Final = re.compile(r"[\\`][ \t]*\r?\n(?:\s*#.*\n)*")
_VARIABLE: Final = re.compile(r"\$\{[^}]*\}")
_UNKNOWN: Final = "$"
"""Stands for an image whose name only the builder knows."""


@dataclass(frozen=True, slots=True)
class _Recipe:
    """``inputs`` determine the image. ``makes`` and ``uses`` have image names without their registry, path and tag."""

    inputs: object
    makes: frozenset[str]
    uses: frozenset[str]

    def may_use(self, other: _Recipe) -> bool:
        return _UNKNOWN in self.uses or not self.uses.isdisjoint(other.makes)


def batches(
    dockerfiles: Mapping[Build, str], images: Mapping[str, str], *, has_buildx: bool
) -> list[list[list[Build]]]:
    """Return the batches in their order. A batch has groups of equal builds, and its groups may run at the same time.

    ``dockerfiles`` has the builds in their order, each with the text of its Dockerfile, which is empty if unknown.
    ``images`` maps service names to images.
    """
    recipes = {build: _recipe(build, text, images) for build, text in dockerfiles.items()}
    turns: dict[Build, int] = {}
    for build, recipe in recipes.items():
        earlier = (each for each in turns if _keep_order(recipes[each], recipe, has_buildx=has_buildx))
        turns[build] = max((turns[each] + 1 for each in earlier), default=0)
    found: list[dict[object, list[Build]]] = [{} for _ in set(turns.values())]
    for build, turn in turns.items():
        found[turn].setdefault(recipes[build].inputs, []).append(build)
    return [list(batch.values()) for batch in found]


def _keep_order(first: _Recipe, second: _Recipe, *, has_buildx: bool) -> bool:
    if first.inputs == second.inputs:
        return False
    # The classic builder would cache a common step twice, and the next deploy could get another image from that.
    may_share_steps = not has_buildx and not first.uses.isdisjoint(second.uses)
    return may_share_steps or first.may_use(second) or second.may_use(first)


def _recipe(build: Build, dockerfile: str, images: Mapping[str, str]) -> _Recipe:
    tags = [option.value or "" for option in build.options if option.key == "tags"]
    options = frozenset(option for option in build.options if option.key != "tags")
    secrets = frozenset((id, each.path, each.value) for id, each in build.secrets)
    inputs = build.context, build.dockerfile or "Dockerfile", build.inline, frozenset(build.contexts), options, secrets
    named = [each[1] or each[2] for each in _REFERENCE.finditer(_CONTINUATION.sub("", dockerfile))] or [_UNKNOWN]
    named += [images[service] for service in build.bases]
    named += [source for _, source in build.contexts if source.startswith("docker-image://")]
    return _Recipe(inputs, frozenset(map(_short_name, (build.image, *tags))), frozenset(map(_short_name, named)))


def _short_name(reference: str) -> str:
    name = _VARIABLE.sub(_UNKNOWN, reference).strip("\"'").partition("@")[0].rpartition("/")[2].partition(":")[0]
    return _UNKNOWN if _UNKNOWN in name else name
