"""Convert a user's Compose file to a self-contained outline for simulations and traces, without secret values."""

from __future__ import annotations

import json
from pathlib import Path

from gary.compose import Source, read
from gary.spec import Spec, SpecError, from_json, to_json
from simulations.content.placeholders import filled, without_values


def outline(path: Path) -> str:
    """Return a JSON outline of a Compose file, with sensitive values replaced. Raises ``ComposeErrors``.

    No image is built, and no secret, config or mounted file is opened.
    """
    application = read([Source(path)], lambda variable: None)
    built = [build.image for build in application.builds]
    return json.dumps({"spec": to_json(without_values(application.spec)), "built": built})


def parse_outline(name: str, text: str) -> tuple[Spec, list[str]]:
    """Parse the outline of a Compose file into its spec and the images that it builds. Raises ``ValueError``."""
    try:
        recorded = json.loads(text)
        return filled(from_json(recorded["spec"])), [str(image) for image in recorded["built"]]
    except (ValueError, TypeError, KeyError, RecursionError, SpecError) as error:
        raise ValueError(f"the recorded outline of {name} is invalid; record the run again") from error
