"""Picks Docker's rules from ``iptables-save`` output, and computes how to put them back after a flush. No IO.

Docker writes its chains only when it starts, and their layout differs between versions. So Gary restores the rules that
it has seen, and writes none of its own.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

Rules = Mapping[str, Sequence[str]]
"""The lines that declare chains and append rules, by table."""

NFTABLES_BACKEND: Final = "docker-bridges"
"""The table that Docker 29 uses instead of iptables with ``firewall-backend: nftables``."""

_BRIDGE: Final = r"docker0|docker_gwbridge|br-[0-9a-f]{12}|gary-[0-9a-f]{8}"
_DOCKERS: Final = re.compile(
    rf":DOCKER|-A DOCKER|-A (?:PREROUTING|FORWARD|OUTPUT|POSTROUTING) .*?(?:-j DOCKER|-[io] (?:{_BRIDGE}) )"
    r"|-A POSTROUTING -s (?P<hairpin>\S+) -d (?P=hairpin) .*-j MASQUERADE"
)
_DEVICE: Final = re.compile(r" -[io] (\S+)")
_NAT_TARGET: Final = re.compile(r"--to-destination \[?([^\]\s]+?)\]?:\d")
_DESTINATION: Final = re.compile(r" -d (\S+)/(?:32|128) (?:! -i (?!lo )|.*-j MASQUERADE)")
_TARGET: Final = re.compile(r" -[jg] (\S+)")
_USER_CHAIN: Final = "DOCKER-USER"


def tables(saved: str) -> Rules:
    """Parse the output of ``iptables-save``."""
    found: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in saved.splitlines():
        if line.startswith("*"):
            lines = found.setdefault(line[1:], [])
        elif line.startswith((":", "-A ")):
            lines.append(line if line[0] == "-" else line.split()[0])
    return found


def active_tables(rules: Rules) -> frozenset[str]:
    """Return the tables in which a rule leads to Docker's main chain."""
    return frozenset(name for name, lines in rules.items() if any(line.endswith(" -j DOCKER") for line in lines))


def bridges_with_rules(rules: Rules) -> frozenset[str]:
    """Return the devices that Docker's filter rules name."""
    lines = (line for line in rules.get("filter", ()) if _DOCKERS.match(line) and _chain(line) != _USER_CHAIN)
    return frozenset(name for line in lines for name in _DEVICE.findall(line))


def has_lost_lines(before: Rules, now: Rules) -> bool:
    return any(set(lines).difference(now.get(table, ())) for table, lines in before.items())


def was_flushed(before: Rules, now: Rules, devices: Collection[str]) -> bool:
    """Whether rules are gone that Docker itself keeps for as long as it has these ``devices``."""
    bare = (bridges_with_rules(before) - bridges_with_rules(now)).intersection(devices)
    return bool(bare or active_tables(before) - active_tables(now))


def restoration(before: Rules, now: Rules, devices: Collection[str], addresses: Collection[str]) -> str:
    """Return input for ``iptables-restore --noflush`` that adds Docker's lost rules, or an empty string.

    Rules for ``devices`` and container ``addresses`` that no longer exist stay lost. The operator's ``DOCKER-USER``
    returns with the chains that it jumps to, or published ports would open to everyone. If it exists, it is kept.
    """
    text = []
    for table, lines in before.items():
        present = set(now.get(table, ()))
        users = _lost_chains_from(_USER_CHAIN, lines, present)
        lost = [
            line
            for line in lines
            if line not in present and (_chain(line) in users or _is_current(line, devices, addresses))
        ]
        chains = [f"-N {line[1:]}" for line in lost if line[0] == ":"]
        rules = [line for line in lost if line[0] == "-"]
        if table == "filter":  # Docker puts these before the host's own rules.
            rules = [f"-I{rule[2:]}" for rule in reversed(rules)]
        if lost:
            text += [f"*{table}", *chains, *rules, "COMMIT"]
    return "".join(f"{line}\n" for line in text)


def _chain(line: str) -> str:
    return line[1:] if line[0] == ":" else line.split()[1]


def _lost_chains_from(first: str, lines: Sequence[str], present: Collection[str]) -> set[str]:
    found, pending = set(), [first]
    while pending:
        chain = pending.pop()
        if chain not in found and f":{chain}" in lines and f":{chain}" not in present:
            found.add(chain)
            pending += [target for line in lines if _chain(line) == chain for target in _TARGET.findall(line)]
    return found


def _is_current(line: str, devices: Collection[str], addresses: Collection[str]) -> bool:
    if not _DOCKERS.match(line) or _chain(line) == _USER_CHAIN:
        return False
    container = _NAT_TARGET.search(line) or _DESTINATION.search(line)
    return all(name in devices for name in _DEVICE.findall(line)) and (not container or container[1] in addresses)


def drops_new_connections(listed_table: Sequence[Mapping[str, Any]], chain: str, *, follows_jumps: bool) -> bool:
    """Whether no rule of ``chain``, in ``nft --json list table``, can accept the first packet of a connection.

    Without ``follows_jumps``, every jump may accept. The kernel allows no loop of jumps.
    """

    def may_accept_new(statements: Sequence[Mapping[str, Any]]) -> bool:
        if any(_excludes_new(each["match"]) for each in statements if "match" in each):
            return False
        if targets := [each[verb]["target"] for each in statements for verb in ("jump", "goto") if verb in each]:
            return not (follows_jumps and drops_new_connections(listed_table, targets[0], follows_jumps=True))
        return any(each.keys() & {"accept", "vmap", "queue", "xt"} for each in statements)

    rules = (entry["rule"] for entry in listed_table if "rule" in entry)
    return not any(may_accept_new(rule["expr"]) for rule in rules if rule["chain"] == chain)


def _excludes_new(match: Mapping[str, Any]) -> bool:
    return bool(match["left"] == {"ct": {"key": "state"}} and match["op"] != "!=" and "new" not in str(match["right"]))
