"""The optional interface by which Gary finds a second instance of a service."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from gary.runtime.other_containers import OtherWriter


@runtime_checkable
class SharedRuntime(Protocol):
    """Optional interface for a runtime whose engine also runs other containers. Test for it with ``isinstance``."""

    async def other_writers(self) -> Sequence[OtherWriter]:
        """Return the running containers outside Gary that may write to the mounts of those that were last listed.

        Must be cheap enough to call after every change. ``changes`` reports them too. Raises ``EngineUnavailable``.
        """
