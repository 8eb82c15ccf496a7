"""Wrap a line between words. Commands, URLs and quoted settings stay whole, so that they can be copied."""

from __future__ import annotations

import re
import textwrap
from typing import Final

_PROGRAMS: Final = (
    "gary|docker|ssh|sudo|systemctl|journalctl|apt|uv|pipx|ufw|firewall-cmd|nft|iptables|ip|sysctl|modprobe|usermod|"
    "chmod|chown|mkdir|rm"
)
_QUOTED: Final = r"(?<!\w)'[^' ][^']{0,200}'(?!\w)"
_COMMAND: Final = rf"(?:^|(?<=: ))(?:{_PROGRAMS}) (?!is |has |does |cannot ).*?(?=[;.] |$)"
_UNBROKEN: Final = re.compile(f"{_QUOTED}|{_COMMAND}")
_INDENT_MIN: Final = 4


def wrapped(line: str, width: int) -> list[str]:
    """Return the parts of a printable ``line``. One is wider than ``width`` only if it must not be broken."""
    if len(line) <= width:
        return [line]
    text = line.lstrip(" ")
    indent = len(line) - len(text)
    parts = textwrap.wrap(
        _UNBROKEN.sub(lambda match: match[0].replace(" ", "\0"), text),
        width,
        initial_indent=" " * indent,
        subsequent_indent=" " * max(_INDENT_MIN, indent + 2),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [part.replace("\0", " ") for part in parts]
