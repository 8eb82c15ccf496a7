"""Use a volume by its name, as a user's own backup job does."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Host
from tests.engines.namespaces import CommandError


def marks(host: Host, volume: str = "shop_data") -> str | None:
    """Return the words in the volume's file ``marks``, if any, or None if the engine cannot mount the volume."""
    command = ("sh", "-c", "echo $(cat /from/marks)")
    try:
        return host.docker("run", "--rm", "--network=none", f"-v{volume}:/from:ro", IMAGE, *command).strip()
    except CommandError as error:
        if f"{volume}/_data" not in str(error):
            raise
        return None


def refusal(command: Callable[[], object]) -> str:
    with pytest.raises(CommandError) as raised:
        command()
    return str(raised.value)
