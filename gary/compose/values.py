"""Parse scalar Compose values from strings: numbers, durations, sizes, ports, images and constraints.

Each parser raises ``ValueError`` with a message that is shown after the key's path.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
import signal as signals
from fractions import Fraction
from typing import Final

from gary.spec.limits import (
    BYTES_MAX,
    CAPABILITY,
    CONSTRAINT_ATTRIBUTE,
    CONSTRAINT_ATTRIBUTE_RULE,
    CPUS_MAX,
    ITEMS_MAX,
    MAC_ADDRESS,
    PROTOCOLS,
    SECONDS_MAX,
)
from gary.spec.model import Constraint, Port, PullPolicy

_TRUE: Final = frozenset({"true", "yes", "y", "on"})
_FALSE: Final = frozenset({"false", "no", "n", "off"})
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,18}")
_DECIMAL: Final = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]{1,2})?|[+-]?[0-9]+/0*[1-9][0-9]*")
_PREFIXED: Final = re.compile(r"[+-]?0(?:b[01]+|o[0-7]+|x[0-9a-f]+)")
_HEXADECIMAL_FLOAT: Final = re.compile(r"[+-]?0x(?:[0-9a-f]+\.?[0-9a-f]*|\.[0-9a-f]+)p[+-]?[0-9]{1,2}")
_MICRO: Final = ("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s")
_UNITS_S: Final = {"h": 3600.0, "ms": 1e-3, "m": 60.0, "s": 1.0, **dict.fromkeys(_MICRO, 1e-6), "ns": 1e-9}
_DURATION: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_UNITS_S)})")
_SIZE: Final = re.compile(r"(\S{0,63}[0-9.]) ?([kmgtp]?)i?b?", re.IGNORECASE)
_COMPOSE_SIZE: Final = re.compile(r"[0-9.]+ ?(?:[kmgtp](?:i?b)?|b)?", re.IGNORECASE)
_REALTIME_SIGNAL: Final = re.compile(r"SIGRT(?:MIN\+[0-9]{1,2}|MAX-[0-9]{1,2})")

_COMPONENT: Final = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_HOST: Final = (
    r"(?:[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?(?:\.[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?)*|\[[0-9a-fA-F:]+\])"
)
_IMAGE: Final = re.compile(
    rf"(?:{_HOST}(?::[0-9]+)?/)?{_COMPONENT}(?:/{_COMPONENT})*"
    r"(?::[\w][\w.-]{0,127})?(?:@[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,})?",
    re.ASCII,
)
_PORTS: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_CONSTRAINT: Final = re.compile(r"\s*(\S+?)\s*(==|!=)\s*(.*?)\s*", re.DOTALL)


def flag(text: str) -> bool:
    """Parse a boolean: ``true``, ``false``, or the synonyms that Compose accepts, such as ``yes`` and ``off``."""
    if text.lower() in _TRUE:
        return True
    if text.lower() in _FALSE:
        return False
    raise ValueError(f"invalid boolean {_shown(text)}: expected true or false")


def number(text: str) -> Fraction | None:
    """Parse a number in YAML or Go notation (``0.5``, ``5e-1``, ``1/2``, ``1_000``, ``0x10``).

    Return None if invalid.
    """
    if len(text) > 64 or text.startswith("_"):
        return None
    digits = text.lower().replace("_", "")
    if _DECIMAL.fullmatch(digits):
        return Fraction(digits)
    if _PREFIXED.fullmatch(digits):
        return Fraction(int(digits, 0))
    return Fraction(float.fromhex(digits)) if _HEXADECIMAL_FLOAT.fullmatch(digits) else None


def integer(text: str, low: int, high: int) -> int:
    """Parse a decimal integer from ``low`` to ``high``, inclusive."""
    if not _INTEGER.fullmatch(text):
        raise ValueError(f"invalid value {_shown(text)}: expected a whole number")
    value = int(text)
    if not low <= value <= high:
        raise ValueError(f"invalid value {value}: must be between {low} and {high}")
    return value


def cpus(text: str) -> float:
    """Parse a number of CPUs, such as ``0.5``. 0 means no limit."""
    value = number(text)
    if value is None or value < 0 or 0 < value < Fraction(1, 10**9):
        raise ValueError(f"invalid value {_shown(text)}: expected a number of CPUs, such as 0.5")
    if value > CPUS_MAX:
        raise ValueError(f"invalid value {text}: the maximum is {CPUS_MAX:g} CPUs")
    return round(float(value), 9)


def duration_s(text: str) -> float:
    """Parse a Go-style duration (``1m30s``, ``500ms``, ``1.5h``) into seconds. ``0`` needs no unit."""
    if re.fullmatch(r"[+-]?0|-0+(?:\.0*)?(?:h|m?s|m)", text):
        return 0.0
    rest, total = text.removeprefix("+") or text, 0.0
    while rest:
        part = _DURATION.match(rest)
        if part is None or len(text) > 64:
            raise ValueError(f"invalid duration {_shown(text)}: expected a number with a unit, such as 10s or 1m30s")
        total += float(part[1]) * _UNITS_S[part[2]]
        rest = rest[part.end() :]
    if not text:
        raise ValueError("the duration is empty: expected a number with a unit, such as 10s")
    if total > SECONDS_MAX:
        raise ValueError(f"invalid duration {text}: the maximum is {SECONDS_MAX / 86_400:g} days")
    # Round to nanoseconds, so that floating-point error does not make equal durations differ.
    return round(total, 9)


def size_bytes(text: str) -> int:
    """Parse a size (``512m``, ``1.5g``, ``1024``) into bytes. Units are powers of 1024."""
    match = _SIZE.fullmatch(text.strip())
    amount = number(match[1]) if match and "/" not in text else None
    if match is None or amount is None or amount < 0:
        raise ValueError(f"invalid size {_shown(text)}: expected a size such as 512m or 1.5g")
    value = int(amount * 1024 ** " kmgtp".index(match[2].lower() or " "))
    if value > BYTES_MAX:
        raise ValueError(f"invalid size {text}: the value is too large")
    return value


def shm_size_bytes(text: str) -> int:
    """Parse a size into bytes, accepting only Compose's units: ``64m``, ``64mb`` and ``64MiB``, but not ``64Mi``."""
    if not _COMPOSE_SIZE.fullmatch(text):
        raise ValueError(f"invalid size {_shown(text)}: expected a size such as 64m or 1gb")
    return size_bytes(text)


def arguments(text: str) -> tuple[str, ...]:
    """Split a command line into arguments as a shell would, without expanding anything."""
    try:
        return tuple(shlex.split(text, posix=True))
    except ValueError as error:
        raise ValueError(f"cannot split the command into arguments: {str(error).lower()}") from error


def image(text: str) -> str:
    """Validate and return an image reference: ``[host[:port]/]path[:tag][@digest]``."""
    if len(text) > 512 or not _IMAGE.fullmatch(text):
        raise ValueError(f"invalid image reference {_shown(text)}: expected a name such as nginx:1.27")
    return text


def capability(text: str) -> str:
    """Parse the name of a Linux capability, and return it in upper case without ``CAP_``."""
    name = text.upper().removeprefix("CAP_")
    if not CAPABILITY.fullmatch(name):
        raise ValueError(f"invalid capability {_shown(text)}: expected a name such as NET_ADMIN")
    return name


def signal(text: str) -> str:
    """Parse a signal name or number. A name is returned in upper case with the ``SIG`` prefix."""
    name = text.upper()
    name = name if name.isdigit() or name.startswith("SIG") else f"SIG{name}"
    known = 1 <= int(name) <= 64 if name.isascii() and name.isdigit() else name in signals.Signals.__members__
    if not known and not _REALTIME_SIGNAL.fullmatch(name):
        raise ValueError(f"invalid signal {_shown(text)}: expected a number or a name such as SIGINT")
    return name


def mac_address(text: str) -> str:
    """Parse a MAC address, and return it in lower case with colons."""
    address = text.lower().replace("-", ":")
    if not MAC_ADDRESS.fullmatch(address):
        raise ValueError(f"invalid MAC address {_shown(text)}: expected an address such as 02:42:ac:11:00:02")
    return address


def file_mode(text: str) -> int:
    """Parse file permissions as YAML reads a number: octal with a leading 0, and decimal otherwise."""
    if re.fullmatch(r"0o?[0-7]{1,4}", text):
        return int(text, 8)
    return integer(text, 0, 0o7777)


def pull_policy(text: str) -> PullPolicy:
    """Parse ``pull_policy``. Periodic policies such as ``daily`` become ``always``, and ``build`` becomes ``never``."""
    if re.fullmatch(r"always|refresh|daily|weekly|every_(?:[0-9]+[wdhms])+", text):
        return PullPolicy.ALWAYS
    if text in ("missing", "if_not_present"):
        return PullPolicy.MISSING
    if text in ("never", "build"):
        return PullPolicy.NEVER
    raise ValueError(
        f"invalid pull policy {_shown(text)}: expected always, never, missing, build, daily, weekly or every_DURATION"
    )


def is_about_role(text: str) -> bool:
    """Whether a placement constraint tests ``node.role``, which distinguishes Swarm managers from workers."""
    match = _CONSTRAINT.fullmatch(text)
    return match is not None and match[1].lower() == "node.role" and match[3] != ""


def constraint(text: str) -> Constraint:
    """Parse a placement constraint of the form ``ATTRIBUTE == VALUE`` or ``ATTRIBUTE != VALUE``."""
    match = _CONSTRAINT.fullmatch(text)
    if match is None or not match[3]:
        raise ValueError(f"invalid constraint {_shown(text)}: expected ATTRIBUTE == VALUE or ATTRIBUTE != VALUE")
    return Constraint(attribute(match[1]), match[2] == "==", match[3])


def attribute(text: str) -> str:
    """Parse a node attribute for placement, such as ``node.labels.zone``. As in Swarm, only label names are
    case-sensitive.
    """
    label = re.fullmatch(r"(?i)((?:node|engine)\.labels\.)(.*)", text)
    plain = label[1].lower() + label[2] if label else text.lower()
    if not CONSTRAINT_ATTRIBUTE.fullmatch(plain):
        raise ValueError(f"unknown node attribute {text[:64]}: expected {CONSTRAINT_ATTRIBUTE_RULE}")
    return plain


def ratio(text: str) -> float:
    """Parse a ratio from 0 to 1, such as ``0.2``."""
    value = number(text)
    if value is None or not 0 <= value <= 1:
        raise ValueError(f"invalid ratio {_shown(text)}: expected a number from 0 to 1, such as 0.2")
    return float(value)


def ports(text: str) -> tuple[Port, ...]:
    """Parse a port in short syntax: ``[[ip:]host:]container[/protocol]``.

    The host and container ports may be ranges.
    """
    rest, _, protocol = text.partition("/")
    outside, _, container = rest.rpartition(":")
    if outside.startswith("["):
        address, bracket, host = outside[1:].partition("]")
        if not bracket or (host and not host.startswith(":")):
            raise ValueError(f"invalid port {_shown(text)}: expected [[ADDRESS:]HOST:]CONTAINER[/PROTOCOL]")
        host = host[1:]
    else:
        address, _, host = outside.rpartition(":")
    if "/" in text and not protocol:
        raise ValueError(f"invalid port {_shown(text)}: expected a protocol after the /")
    return published(container, host, address, protocol or "tcp")


def published(container: str, host: str, host_ip: str, protocol: str) -> tuple[Port, ...]:
    """Validate the parts of a port mapping and expand its ranges into ports. ``host`` and ``host_ip`` may be empty."""
    if protocol.lower() not in PROTOCOLS:
        raise ValueError(f"invalid protocol {_shown(protocol)}: expected one of {', '.join(PROTOCOLS)}")
    if host_ip:
        try:
            host_ip = str(ipaddress.ip_address(host_ip))
        except ValueError as error:
            raise ValueError(f"invalid host address {_shown(host_ip)}: expected an IP address") from error
    inside = port_range(container)
    if host in ("", "0"):
        return tuple(Port(number, protocol.lower(), None, host_ip) for number in inside)
    outside = port_range(host)
    if len(inside) == 1 < len(outside):
        return (Port(inside[0], protocol.lower(), None, host_ip, f"{outside[0]}-{outside[-1]}"),)
    if len(outside) != len(inside):
        raise ValueError(
            f"cannot map {len(outside)} host ports to {len(inside)} container ports: the ranges must be of equal length"
        )
    return tuple(Port(number, protocol.lower(), own, host_ip) for number, own in zip(inside, outside, strict=True))


def port_range(text: str) -> range:
    """Parse a port (``80``) or a port range (``3000-3005``)."""
    match = _PORTS.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid port {_shown(text)}: expected a port number or a range of ports")
    first, last = int(match[1]), int(match[2] or match[1])
    if not 1 <= first <= last <= 65_535:
        raise ValueError(f"invalid port {_shown(text)}: expected ports from 1 to 65535, the lower one first")
    if last - first >= ITEMS_MAX:
        raise ValueError(f"the port range is too large: {last - first + 1} ports, the limit is {ITEMS_MAX}")
    return range(first, last + 1)


def _shown(text: str) -> str:
    return repr(text if len(text) <= 64 else f"{text[:61]}...")
