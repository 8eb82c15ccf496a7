"""A user's Compose file as a run has it, and as a trace keeps it: with stand-ins, and whole by itself."""

from __future__ import annotations

import json
from pathlib import Path

from gary.compose import Source, read
from gary.spec import Spec, SpecError, from_json, to_json
from simulations.content.placeholders import filled, without_values


def outline(path: Path) -> str:
    """Nothing is built, and no file of a secret, config or mount is opened. Raises ``ComposeErrors``."""
    application = read([Source(path)], lambda variable: None)
    built = [build.image for build in application.builds]
    return json.dumps({"spec": to_json(without_values(application.spec)), "built": built})


def in_outline(name: str, text: str) -> tuple[Spec, list[str]]:
    """What is deployed, and the images that are built for it. Raises ``ValueError``."""
    try:
        said = json.loads(text)
        return filled(from_json(said["spec"])), [str(image) for image in said["built"]]
    except (ValueError, TypeError, KeyError, RecursionError, SpecError) as error:
        raise ValueError(f"what was recorded of {name} is damaged; record the run anew") from error
