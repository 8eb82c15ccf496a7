"""Closing nng's dialers and listeners, which it calls endpoints, without running into two races of nng 1.11.

It frees a closed endpoint without waiting for a callback that is just being dispatched, which ends the process
(nanomsg/nng, issue 2208). To give up a dial to a dead host is enough for that. So a reference keeps each endpoint for a
while after it was closed. nng has no public call for references; pynng's library exports the inner ones.

And a blocking dial never returns if its dialer is closed in the moment in which it starts. So none is closed then.

nng tells the end of neither moment. Both take microseconds, and the times here are thousands of times that.
"""

from __future__ import annotations

import asyncio
import ctypes
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Literal

from pynng import _nng

lib: Any = _nng.lib
ffi: Any = _nng.ffi
_inner: Final = ctypes.CDLL(_nng.__file__)

KEPT_S: Final = 1.0
"""How long a closed endpoint is kept. Its port and its connections are given up at once."""
KEPT_S_MIN: Final = 0.05
"""The same when the transport closes, and somebody waits for that."""
STARTING_S: Final = 0.25
"""How long a dial that has no answer yet counts as starting."""

Kind = Literal["dialer", "listener"]


class Endpoints:
    """The endpoints of one nng socket, by their numbers."""

    def __init__(self) -> None:
        self._open: set[tuple[Kind, int]] = set()
        self._starting_until: dict[int, float] = {}
        self._changed = threading.Condition()
        self._ending = threading.Event()
        # Not the loop's timers: a reference that outlived its loop would keep the process from ending.
        self._releases = ThreadPoolExecutor(1, thread_name_prefix="gary-release")

    def add(self, kind: Kind, number: int) -> None:
        """One that was just created."""
        self._open.add((kind, number))

    def dial(self, dialer: int) -> int:
        """Block until ``dialer`` has a connection (0) or nng's error. Runs on any thread."""
        with self._changed:
            if ("dialer", dialer) not in self._open:
                return int(lib.NNG_ECLOSED)
            self._starting_until[dialer] = time.monotonic() + STARTING_S
        try:
            return int(lib.nng_dialer_start(ffi.new("nng_dialer *", (dialer,))[0], 0))
        finally:
            with self._changed:
                del self._starting_until[dialer]
                self._changed.notify_all()

    def close(self, kind: Kind, number: int) -> None:
        """Close one, if it is open: at once, or a dialer when it has started. Runs on the loop."""
        with self._changed:
            if wait_s := self._starting_s(kind, number):
                asyncio.get_running_loop().call_later(wait_s, self.close, kind, number)
            else:
                self._close(kind, number)

    def close_all(self) -> None:
        """Close all that are open. Blocks while dials start."""
        self._ending.set()
        with self._changed:
            for kind, number in tuple(self._open):
                while wait_s := self._starting_s(kind, number):
                    self._changed.wait(wait_s)
                self._close(kind, number)

    def join(self) -> None:
        """Block until nng may free all that were closed."""
        self._releases.shutdown()

    def _starting_s(self, kind: Kind, number: int) -> float:
        return max(0.0, self._starting_until.get(number, 0.0) - time.monotonic()) if kind == "dialer" else 0.0

    def _close(self, kind: Kind, number: int) -> None:
        self._open.discard((kind, number))
        reference = ctypes.c_void_p()
        if getattr(_inner, f"nni_{kind}_find")(ctypes.byref(reference), ctypes.c_uint32(number)) == 0:
            getattr(lib, f"nng_{kind}_close")(ffi.new(f"nng_{kind} *", (number,))[0])
            self._releases.submit(self._release, kind, reference, time.monotonic())

    def _release(self, kind: Kind, reference: ctypes.c_void_p, closed_at: float) -> None:
        self._ending.wait(closed_at + KEPT_S - time.monotonic())
        # Not ``time.sleep``, which raises where libfaketime sets the clock.
        threading.Event().wait(closed_at + KEPT_S_MIN - time.monotonic())
        getattr(_inner, f"nni_{kind}_rele")(reference)
