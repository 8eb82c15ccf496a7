"""Strings that look like messages, but are part of the format: released agents and CLIs compare them.

Changing one breaks a cluster with mixed versions, so ``tests/gary/model/test_reasons.py`` freezes them. Code branches
on ``gary.model.reasons.ReasonCode``, and ``gary.model.reasons.describe`` chooses the wording that users see.
"""

from __future__ import annotations

from typing import Final

# The whole reason of a promise.
STARTED: Final = "it runs, and is not healthy yet"
UNHEALTHY: Final = "its health check fails"
PAUSED: Final = "the container is paused"
COMPLETED: Final = "completed"

# The start of a promise's reason.
EXITED: Final = "the container ended with "
NOT_UPDATED: Final = "it runs on, not updated: "
WAITING: Final = "it waits for "
"""Followed by a slot, or by one of ``CONTENT_KINDS``."""
UPDATE_WAITING: Final = f"before its update {WAITING}"
CONTENT_KINDS: Final = ("the image", "the path", "the secret", "the config")

ENGINE_DOWN: Final = "its {runtime} engine does not answer"
"""In a member's status report."""
HEALTH_CHECK_FAILED: Final = "its health check failed"
"""The start of an unhealthy container's ``reason``, as runtimes report it. The check's output may follow."""
