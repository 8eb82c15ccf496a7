"""The size limit for each relative bind mount that ``gary deploy`` uploads (``GARY_FILES_MAX``)."""

from __future__ import annotations

import os
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.compose import values

LIMIT_VARIABLE: Final = "GARY_FILES_MAX"
_LIMIT_DEFAULT: Final = "1g"


def upload_limit_bytes() -> int:
    """Return the upload size limit for one bind mount. Raises ``BadInput`` if ``GARY_FILES_MAX`` is not a size."""
    try:
        return values.size_bytes(os.environ.get(LIMIT_VARIABLE) or _LIMIT_DEFAULT)
    except ValueError as error:
        raise BadInput(f"{LIMIT_VARIABLE} {error}") from error
