"""Start the agent's Python processes."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from gary.pinned_code import BOOTSTRAP, PinnedCode
from gary.syscalls import memfd_create

_PYTHON: Final = str(Path(sys.executable).resolve())
"""The interpreter itself. An installer may remove the virtual environment's link to it, or point it at another one."""


async def start_module(
    module: str, *arguments: object, wrapper: Sequence[str] = (), pass_fds: Sequence[int] = (), **options: Any
) -> asyncio.subprocess.Process:
    """Run ``module`` as ``python -m`` would, from the same code as this process, even if that has been replaced.

    ``wrapper`` is a command that runs Python. The other options are those of ``Popen``. Raises ``OSError``.
    """
    with os.fdopen(memfd_create("code"), "wb") as code:
        code.write(PinnedCode.current().serialize())
        code.seek(0)
        command = [*wrapper, _PYTHON, "-P", "-S", "-c", BOOTSTRAP, str(code.fileno()), module, *map(str, arguments)]
        return await asyncio.create_subprocess_exec(*command, pass_fds=[code.fileno(), *pass_fds], **options)
