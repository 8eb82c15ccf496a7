"""Make an nng TLS configuration accept certificates whatever their dates are. All other checks stay.

Mbed TLS lets a callback clear single reasons for a rejection. nng has no API for it, but pynng's library exports the
functions of Mbed TLS, and nng's configuration contains that of Mbed TLS.
"""

from __future__ import annotations

import ctypes
import functools
from collections.abc import Callable
from typing import Any, Final

from pynng import _nng

from gossip.errors import TransportError

lib: Any = _nng.lib
ffi: Any = _nng.ffi
_inner: Final = ctypes.CDLL(_nng.__file__)

_BADCERT_EXPIRED: Final = 0x01
_BADCERT_FUTURE: Final = 0x0200
_COMPARED_BYTES: Final = 512
"""nng's configuration is larger than this, and has the authentication mode within it."""


def ignore_dates(config: Any) -> None:
    """``config`` is an ``nng_tls_config *`` that is not in use yet. Raises ``TransportError``."""
    address = int(ffi.cast("uintptr_t", config)) + _mbedtls_offset()
    _inner.mbedtls_ssl_conf_verify(ctypes.c_void_p(address), _VERIFY, None)


def _clear_date_flags(context: int | None, certificate: int, depth: int, flags: Any) -> int:
    flags[0] &= ~(_BADCERT_EXPIRED | _BADCERT_FUTURE)
    return 0


_VERIFY: Final = ctypes.CFUNCTYPE(
    ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.POINTER(ctypes.c_uint32)
)(_clear_date_flags)


@functools.cache
def _mbedtls_offset() -> int:
    """Return where ``mbedtls_ssl_config`` begins in ``nng_tls_config``.

    That depends on the platform. So this sets the same field through both libraries, on unused configurations.
    """
    outer, inner = ffi.new("nng_tls_config **"), ctypes.create_string_buffer(_COMPARED_BYTES)
    if lib.nng_tls_config_alloc(outer, lib.NNG_TLS_MODE_CLIENT):
        raise TransportError("cannot configure TLS: out of memory")
    try:
        in_outer = _mode_offset(
            ffi.buffer(outer[0], _COMPARED_BYTES), functools.partial(lib.nng_tls_config_auth_mode, outer[0])
        )
    finally:
        lib.nng_tls_config_free(outer[0])
    return in_outer - _mode_offset(inner, functools.partial(_inner.mbedtls_ssl_conf_authmode, inner))


def _mode_offset(memory: Any, set_mode: Callable[[int], object]) -> int:
    """Return which byte of ``memory`` holds the authentication mode. Both libraries number the modes alike."""
    modes = lib.NNG_TLS_AUTH_MODE_NONE, lib.NNG_TLS_AUTH_MODE_OPTIONAL, lib.NNG_TLS_AUTH_MODE_REQUIRED
    contents = []
    for mode in modes:
        set_mode(mode)
        contents.append(bytes(memory))
    found = [offset for offset, values in enumerate(zip(*contents, strict=True)) if values == modes]
    if len(found) != 1:
        raise TransportError("cannot configure TLS: this build of pynng is not supported; install its wheel from PyPI")
    return found[0]
