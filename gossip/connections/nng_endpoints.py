"""Close nng dialers and listeners (endpoints) while avoiding two race conditions in nng 1.11.

First, nng frees a closed endpoint without waiting for a callback that is being dispatched, which crashes the process
(nanomsg/nng, issue 2208). Aborting a dial to a dead host can trigger this. This module therefore holds a reference to
each endpoint for a while after closing it. nng has no public API for references, but pynng's library exports the
internal functions.

Second, a blocking dial never returns if its dialer is closed just as the dial starts, so closing is delayed then.

nng does not signal the end of either window. Both last microseconds, and the delays here are thousands of times longer.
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
"""How long a reference to a closed endpoint is held. Its port and connections are released immediately."""
KEPT_S_MIN: Final = 0.05
"""How long a reference to a closed endpoint is held during transport shutdown, when the caller is waiting."""
STARTING_S: Final = 0.25
"""How long after the start of a pending dial its dialer must not be closed."""

Kind = Literal["dialer", "listener"]


class Endpoints:
    """The open dialers and listeners of one nng socket, identified by nng's integer ids."""

    def __init__(self) -> None:
        self._open: set[tuple[Kind, int]] = set()
        self._starting_until: dict[int, float] = {}
        self._changed = threading.Condition()
        self._ending = threading.Event()
        # A thread instead of event loop timers: a reference that outlived its loop would keep the process from exiting.
        self._releases = ThreadPoolExecutor(1, thread_name_prefix="gary-release")

    def add(self, kind: Kind, number: int) -> None:
        """Register a newly created nng dialer or listener by its id."""
        self._open.add((kind, number))

    def dial(self, dialer: int) -> int:
        """Connect ``dialer``, blocking the thread. Return 0 on success, or an nng error code. Safe on any thread."""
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
        """Close a dialer or listener if it is open, with a delay if its dial has just started. Call this on the event
        loop.
        """
        with self._changed:
            if wait_s := self._starting_s(kind, number):
                asyncio.get_running_loop().call_later(wait_s, self.close, kind, number)
            else:
                self._close(kind, number)

    def close_all(self) -> None:
        """Close all open dialers and listeners. Blocks while any dial has only just started."""
        self._ending.set()
        with self._changed:
            for kind, number in tuple(self._open):
                while wait_s := self._starting_s(kind, number):
                    self._changed.wait(wait_s)
                self._close(kind, number)

    def join(self) -> None:
        """Block until the references to all closed dialers and listeners are released, so that nng can free them."""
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
        # ``time.sleep`` raises an error under libfaketime.
        threading.Event().wait(closed_at + KEPT_S_MIN - time.monotonic())
        getattr(_inner, f"nni_{kind}_rele")(reference)
