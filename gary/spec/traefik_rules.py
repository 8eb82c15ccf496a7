"""Finds the hosts to which the rule of a Traefik router is limited.

A rule is a Go expression of matchers such as ``Host(`a.example.com`)``. ``!`` binds tightest, then ``&&``, then ``||``.
Go has more syntax, such as comments and escapes in a host. A rule with any of that counts as unlimited.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final

_STRING: Final = r'''`[^`]*`|"(?:[^"\\\n]|\\.)*"'''
_TOKEN: Final = re.compile(rf"\s*({_STRING}|[A-Za-z]+|&&|\|\||[!(),]|\S)")
_HOST_MATCHERS: Final = ("host", "hostsni")
_DEPTH_MAX: Final = 32

Hosts = frozenset[str] | None
"""Every request that matches is for one of these hosts, in lower case. None: it may be for any host."""


class _Unreadable(Exception):
    pass


def hosts_of(rule: str) -> Hosts:
    tokens = deque(_TOKEN.findall(rule.rstrip()))
    try:
        hosts = _alternatives(tokens, 0)
    except _Unreadable:
        return None
    return None if tokens else hosts


def _alternatives(tokens: deque[str], depth: int) -> Hosts:
    parts = [_conditions(tokens, depth)]
    while _skip(tokens, "||"):
        parts.append(_conditions(tokens, depth))
    return None if None in parts else _union(parts)


def _conditions(tokens: deque[str], depth: int) -> Hosts:
    parts = [_operand(tokens, depth)]
    while _skip(tokens, "&&"):
        parts.append(_operand(tokens, depth))
    return _union(parts) or None


def _operand(tokens: deque[str], depth: int) -> Hosts:
    if depth > _DEPTH_MAX:
        raise _Unreadable
    if _skip(tokens, "!"):
        _operand(tokens, depth + 1)
        return None
    hosts = _alternatives(tokens, depth + 1) if _skip(tokens, "(") else _matcher(tokens)
    _take(tokens, r"\)")
    return hosts


def _matcher(tokens: deque[str]) -> Hosts:
    """Read a matcher up to its closing bracket. In the syntax of Traefik 2, it may have several hosts."""
    name, _, values = _take(tokens, "[A-Za-z]+"), _take(tokens, r"\("), [_take(tokens, _STRING)]
    while _skip(tokens, ","):
        values.append(_take(tokens, _STRING))
    if name.lower() not in _HOST_MATCHERS:
        return None
    if not all(re.fullmatch(r"[A-Za-z0-9*._:-]+", value[1:-1]) for value in values):
        raise _Unreadable
    return frozenset(value[1:-1].lower() for value in values)


def _union(parts: list[Hosts]) -> frozenset[str]:
    return frozenset(host for part in parts for host in part or ())


def _skip(tokens: deque[str], token: str) -> bool:
    return bool(tokens and tokens[0] == token and tokens.popleft())


def _take(tokens: deque[str], pattern: str) -> str:
    if not tokens or not re.fullmatch(pattern, tokens[0]):
        raise _Unreadable
    return tokens.popleft()
