"""Import a command's handler in a thread. On a saturated disk, reading its modules would stall the agent's loop."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from importlib import import_module

from gary.core.commands.dispatch import module_of
from gary.protocol.operations import OPERATIONS, Caller


class HandlerImports:
    def __init__(self) -> None:
        self._turn = asyncio.Lock()

    async def load(self, operation: str, caller: Caller) -> None:
        if operation in OPERATIONS and (handler := OPERATIONS[operation].handler_for(caller)):
            async with self._turn:  # A module is in ``sys.modules`` from the start of its import.
                if module_of(handler) not in sys.modules:
                    with suppress(ImportError):  # The dispatcher tries again, and reports it to the caller.
                        await asyncio.to_thread(import_module, module_of(handler))
