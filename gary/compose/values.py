"""Single values of a Compose file: numbers, durations, sizes, ports, volumes, images, constraints. Text in, value out.

Each function raises ``ValueError`` with a sentence that can stand after the key's path.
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
    """``true`` or ``false``, or the other words that Compose takes for them."""
    if text.lower() in _TRUE:
        return True
    if text.lower() in _FALSE:
        return False
    raise ValueError(f"is {_shown(text)}; it must be true or false")


def number(text: str) -> Fraction | None:
    """A number as YAML or Go writes it: ``0.5``, ``5e-1``, ``1/2``, ``1_000``, ``0x10``. None: it is not one."""
    if len(text) > 64 or text.startswith("_"):
        return None
    digits = text.lower().replace("_", "")
    if _DECIMAL.fullmatch(digits):
        return Fraction(digits)
    if _PREFIXED.fullmatch(digits):
        return Fraction(int(digits, 0))
    return Fraction(float.fromhex(digits)) if _HEXADECIMAL_FLOAT.fullmatch(digits) else None


def integer(text: str, low: int, high: int) -> int:
    """A whole number from ``low`` to ``high``."""
    if not _INTEGER.fullmatch(text):
        raise ValueError(f"is {_shown(text)}; it must be a whole number")
    value = int(text)
    if not low <= value <= high:
        raise ValueError(f"is {value}; it must be from {low} to {high}")
    return value


def cpus(text: str) -> float:
    """A number of CPUs, such as ``0.5``. 0 is no limit."""
    value = number(text)
    if value is None or value < 0 or 0 < value < Fraction(1, 10**9):
        raise ValueError(f"is {_shown(text)}; it must be a number of CPUs, such as 0.5")
    if value > CPUS_MAX:
        raise ValueError(f"is {text}; at most {CPUS_MAX:g} CPUs are taken")
    return round(float(value), 9)


def duration_s(text: str) -> float:
    """Seconds of a duration as Go writes it: ``1m30s``, ``500ms``, ``1.5h``. ``0`` needs no unit."""
    if re.fullmatch(r"[+-]?0|-0+(?:\.0*)?(?:h|m?s|m)", text):
        return 0.0
    rest, total = text.removeprefix("+") or text, 0.0
    while rest:
        part = _DURATION.match(rest)
        if part is None or len(text) > 64:
            raise ValueError(f"is {_shown(text)}; it must be a duration with its unit, such as 10s or 1m30s")
        total += float(part[1]) * _UNITS_S[part[2]]
        rest = rest[part.end() :]
    if not text:
        raise ValueError("is empty; it must be a duration with its unit, such as 10s")
    if total > SECONDS_MAX:
        raise ValueError(f"is {text}; at most {SECONDS_MAX / 86_400:g} days are taken")
    # Parts of a nanosecond come from binary fractions only, and would make equal durations different.
    return round(total, 9)


def size_bytes(text: str) -> int:
    """Bytes of a size: ``512m``, ``1.5g``, ``1024``. Units are powers of 1024."""
    match = _SIZE.fullmatch(text.strip())
    amount = number(match[1]) if match and "/" not in text else None
    if match is None or amount is None or amount < 0:
        raise ValueError(f"is {_shown(text)}; it must be a size, such as 512m or 1.5g")
    value = int(amount * 1024 ** " kmgtp".index(match[2].lower() or " "))
    if value > BYTES_MAX:
        raise ValueError(f"is {text}, which is more than any machine has")
    return value


def shm_size_bytes(text: str) -> int:
    """As ``size_bytes``, but with Compose's units alone: it takes ``64m``, ``64mb`` and ``64MiB``, not ``64Mi``."""
    if not _COMPOSE_SIZE.fullmatch(text):
        raise ValueError(f"is {_shown(text)}; it must be a size, such as 64m or 1gb")
    return size_bytes(text)


def arguments(text: str) -> tuple[str, ...]:
    """A command line split as a shell would split it; nothing is expanded."""
    try:
        return tuple(shlex.split(text, posix=True))
    except ValueError as error:
        raise ValueError(f"cannot be split into arguments: {str(error).lower()}") from error


def image(text: str) -> str:
    """The reference of an image: ``[host[:port]/]path[:tag][@digest]``."""
    if len(text) > 512 or not _IMAGE.fullmatch(text):
        raise ValueError(f"is {_shown(text)}, which is no name of an image, such as nginx:1.27")
    return text


def capability(text: str) -> str:
    """A capability without ``CAP_``, in capitals."""
    name = text.upper().removeprefix("CAP_")
    if not CAPABILITY.fullmatch(name):
        raise ValueError(f"is {_shown(text)}, which is no name of a capability, such as NET_ADMIN")
    return name


def signal(text: str) -> str:
    """The name or number of a signal; the name with ``SIG``."""
    name = text.upper()
    name = name if name.isdigit() or name.startswith("SIG") else f"SIG{name}"
    known = 1 <= int(name) <= 64 if name.isascii() and name.isdigit() else name in signals.Signals.__members__
    if not known and not _REALTIME_SIGNAL.fullmatch(name):
        raise ValueError(f"is {_shown(text)}, which is no signal, such as SIGINT")
    return name


def mac_address(text: str) -> str:
    """Six bytes, with colons and in lower case."""
    address = text.lower().replace("-", ":")
    if not MAC_ADDRESS.fullmatch(address):
        raise ValueError(f"is {_shown(text)}; it must be an address such as 02:42:ac:11:00:02")
    return address


def file_mode(text: str) -> int:
    """Permissions as YAML reads a number: octal if it begins with 0."""
    if re.fullmatch(r"0o?[0-7]{1,4}", text):
        return int(text, 8)
    return integer(text, 0, 0o7777)


def pull_policy(text: str) -> PullPolicy:
    """Those that name a period count as ``always``. What is built is never pulled."""
    if re.fullmatch(r"always|refresh|daily|weekly|every_(?:[0-9]+[wdhms])+", text):
        return PullPolicy.ALWAYS
    if text in ("missing", "if_not_present"):
        return PullPolicy.MISSING
    if text in ("never", "build"):
        return PullPolicy.NEVER
    raise ValueError(f"is {_shown(text)}; it must be always, never, missing, build, daily, weekly or every_DURATION")


def is_about_role(text: str) -> bool:
    """Whether a constraint tells Swarm's managers from its workers."""
    match = _CONSTRAINT.fullmatch(text)
    return match is not None and match[1].lower() == "node.role" and match[3] != ""


def constraint(text: str) -> Constraint:
    """``node.labels.NAME == value``, ``node.id``, ``node.hostname``; ``!=`` too."""
    match = _CONSTRAINT.fullmatch(text)
    if match is None or not match[3]:
        raise ValueError(f"is {_shown(text)}; it must be ATTRIBUTE == VALUE or ATTRIBUTE != VALUE")
    return Constraint(attribute(match[1]), match[2] == "==", match[3])


def attribute(text: str) -> str:
    """Something by which nodes can be told apart. As in Swarm, letter case counts only in the name of a label."""
    label = re.fullmatch(r"(?i)((?:node|engine)\.labels\.)(.*)", text)
    plain = label[1].lower() + label[2] if label else text.lower()
    if not CONSTRAINT_ATTRIBUTE.fullmatch(plain):
        raise ValueError(f"asks for {text[:64]}; nodes can be chosen by {CONSTRAINT_ATTRIBUTE_RULE}")
    return plain


def ratio(text: str) -> float:
    """A share, from 0 to 1."""
    value = number(text)
    if value is None or not 0 <= value <= 1:
        raise ValueError(f"is {_shown(text)}; it must be a number from 0 to 1, such as 0.2")
    return float(value)


def ports(text: str) -> tuple[Port, ...]:
    """The short syntax: ``[[ip:]host:]container[/protocol]``; host and container may be ranges."""
    rest, _, protocol = text.partition("/")
    outside, _, container = rest.rpartition(":")
    if outside.startswith("["):
        address, bracket, host = outside[1:].partition("]")
        if not bracket or (host and not host.startswith(":")):
            raise ValueError(f"is {_shown(text)}; it must be [[ADDRESS:]HOST:]CONTAINER[/PROTOCOL]")
        host = host[1:]
    else:
        address, _, host = outside.rpartition(":")
    if "/" in text and not protocol:
        raise ValueError(f"is {_shown(text)}; a protocol must follow the /")
    return published(container, host, address, protocol or "tcp")


def published(container: str, host: str, host_ip: str, protocol: str) -> tuple[Port, ...]:
    """Ports of the parts of either syntax. ``host`` and ``host_ip`` may be empty."""
    if protocol.lower() not in PROTOCOLS:
        raise ValueError(f"has the protocol {_shown(protocol)}; it must be one of {', '.join(PROTOCOLS)}")
    if host_ip:
        try:
            host_ip = str(ipaddress.ip_address(host_ip))
        except ValueError as error:
            raise ValueError(f"has {_shown(host_ip)} where the address of the host should stand") from error
    inside = port_range(container)
    if host in ("", "0"):
        return tuple(Port(number, protocol.lower(), None, host_ip) for number in inside)
    outside = port_range(host)
    if len(inside) == 1 < len(outside):
        return (Port(inside[0], protocol.lower(), None, host_ip, f"{outside[0]}-{outside[-1]}"),)
    if len(outside) != len(inside):
        raise ValueError(
            f"has {len(outside)} ports of the host for {len(inside)} of the container; "
            "two ranges must be of equal length"
        )
    return tuple(Port(number, protocol.lower(), own, host_ip) for number, own in zip(inside, outside, strict=True))


def port_range(text: str) -> range:
    """``80`` or ``3000-3005``."""
    match = _PORTS.fullmatch(text)
    if match is None:
        raise ValueError(f"has {_shown(text)} where a port or a range of ports should stand")
    first, last = int(match[1]), int(match[2] or match[1])
    if not 1 <= first <= last <= 65_535:
        raise ValueError(f"has {_shown(text)}; ports are from 1 to 65535, the lower one first")
    if last - first >= ITEMS_MAX:
        raise ValueError(f"has a range of {last - first + 1} ports; at most {ITEMS_MAX} are taken")
    return range(first, last + 1)


def _shown(text: str) -> str:
    return repr(text if len(text) <= 64 else f"{text[:61]}...")
