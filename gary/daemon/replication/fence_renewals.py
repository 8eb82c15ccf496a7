"""Start and activate the timers of intact fences over netlink. A run of ``nft`` costs more than all else in a renewal.

The messages are those that ``nft`` sends for the same commands in ``gary.daemon.replication.fence``. See
linux/netfilter/nf_tables.h for the numbers.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable
from typing import Final

from gary.network import netfilter
from gary.network.netfilter import attribute

_NFTABLES: Final = 10
_BRIDGE: Final = struct.pack("!BBH", 7, 0, 0)
_BATCH: Final = struct.pack("!BBH", socket.AF_UNSPEC, 0, _NFTABLES)
_BATCH_BEGIN, _BATCH_END = 16, 17
_NEW_RULE, _DELETE_RULE, _NEW_ELEMENT = (_NFTABLES << 8 | number for number in (6, 8, 12))
_REQUEST, _EXCLUSIVE, _CREATE, _APPEND = 0x1, 0x200, 0x400, 0x800
_NESTED: Final = 0x8000
_VERDICT_REGISTER, _REGISTER = 0, 1
_META_MARK, _ACCEPT = 3, 1
_KEY: Final = struct.Struct("=I")


def new_timer(table: str, key: int, timeout_ms: int) -> bytes:
    element = _nested(1, _value(1, key), attribute(4, struct.pack("!Q", timeout_ms)))
    body = _BRIDGE + _text(1, table) + _text(2, "timers") + _nested(3, element)
    return netfilter.message(_NEW_ELEMENT, _REQUEST | _CREATE | _EXCLUSIVE, body)


def new_lease(table: str, key: int) -> bytes:
    """Return the messages that replace the rule in the chain ``lease``."""
    expressions = {
        "meta": (_number(1, _REGISTER), _number(2, _META_MARK)),
        "bitwise": (_number(1, _REGISTER), _number(2, _REGISTER), _number(3, _KEY.size), _value(4, 0), _value(5, key)),
        "lookup": (_text(1, "timers"), _number(2, _REGISTER)),
        "immediate": (_number(1, _VERDICT_REGISTER), _nested(2, _nested(2, _number(1, _ACCEPT)))),
    }
    chain = _BRIDGE + _text(1, table) + _text(2, "lease")
    rule = _nested(4, *(_nested(1, _text(1, name), _nested(2, *data)) for name, data in expressions.items()))
    flush = netfilter.message(_DELETE_RULE, _REQUEST, chain)
    return flush + netfilter.message(_NEW_RULE, _REQUEST | _CREATE | _APPEND, chain + rule)


class Ruleset:
    """The nftables of the calling thread's network namespace. Calls block, and raise ``OSError``.

    The socket stays open, because closing one waits until the kernel has freed the deleted rules.
    """

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netfilter.NETLINK_NETFILTER)
        self._socket.setblocking(False)

    def commit(self, messages: Iterable[bytes], generation: int) -> bool:
        """Try to execute ``messages`` as one transaction. It fails unless the rules still have ``generation``."""
        begin = netfilter.message(_BATCH_BEGIN, _REQUEST, _BATCH + _number(1, generation))
        self._socket.send(b"".join((begin, *messages, netfilter.message(_BATCH_END, _REQUEST, _BATCH))))
        return not netfilter.drain(self._socket)  # The kernel has executed it by now, and answers only with errors.

    def close(self) -> None:
        self._socket.close()


def _nested(kind: int, *attributes: bytes) -> bytes:
    return attribute(kind | _NESTED, b"".join(attributes))


def _value(kind: int, mark: int) -> bytes:
    return _nested(kind, attribute(1, _KEY.pack(mark)))


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("!I", value))


def _text(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")
