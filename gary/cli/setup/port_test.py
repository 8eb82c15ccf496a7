"""Tests every port from each host to each other host, and explains a failure."""

from __future__ import annotations

import contextlib
import json
import secrets
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from ipaddress import ip_address
from typing import Any

from gary.cli.exit_codes import LongError
from gary.cli.setup.facts import Port, split_facts
from gary.cli.setup.firewall_rules import firewall_rules
from gary.cli.setup.peer_addresses import VPN_HINT, is_ip
from gary.cli.setup.session import Host
from gary.model.errors import CommandError, ErrorCode


@dataclass(frozen=True, slots=True)
class PortResults:
    """``blocked`` has the source, target and port of each failure.

    ``seen_as`` has the address from which a source's datagrams arrived at a target.
    """

    blocked: Sequence[tuple[str, str, Port]]
    seen_as: Mapping[tuple[str, str], str]


def check_ports(hosts: Sequence[Host], ips: Mapping[str, str]) -> None:
    """Raise an error with the fix unless all hosts reach each other at ``ips``."""
    results = _probe(hosts, ips)
    for (source, target), seen in results.seen_as.items():
        # One-to-one NAT works if the host advertises its public address.
        is_translated = is_ip(ips[source]) and seen != ips[source]
        if is_translated and any(blocked[:2] == (target, source) for blocked in results.blocked):
            message = f"{source} is behind NAT: its address is {ips[source]}, but {target} sees it as {seen}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, VPN_HINT)
    if results.blocked:
        raise LongError(*_explanation(hosts, ips, results))


def _explanation(hosts: Sequence[Host], ips: Mapping[str, str], results: PortResults) -> Iterator[str]:
    yield "the hosts cannot reach each other on all ports"
    for host in hosts:
        if failed := [(source, port) for source, target, port in results.blocked if target == host.name]:
            sources, ports = (", ".join(map(str, dict.fromkeys(column))) for column in zip(*failed, strict=True))
            yield f"  {host.name} at {ips[host.name]} is not reachable from {sources} on {ports}; to open its firewall:"
            peers = [ip for name, ip in ips.items() if name != host.name]
            firewall = split_facts(host.shell.run("inspect_the_firewall"))
            yield from (f"    {rule}" for rule in firewall_rules(firewall, peers, host.facts.ports))
    yield "  Open these ports in your provider's firewall too, then run the command again."
    every_port = {host.name: len(host.facts.ports) for host in hosts}
    pairs = [blocked[:2] for blocked in results.blocked]
    cut_off = {target for source, target in pairs if pairs.count((source, target)) == every_port[target]}
    if private := [
        name for name in ips if name in cut_off and is_ip(ips[name]) and not ip_address(ips[name]).is_global
    ]:
        yield f"  No port of {', '.join(private)} answers at its private address. That may be NAT. {VPN_HINT}."


def _probe(hosts: Sequence[Host], ips: Mapping[str, str]) -> PortResults:
    nonce, program = secrets.token_hex(8), files(__package__).joinpath("port_probe.py").read_text()
    targets = {a.name: [(b.name, port) for b in hosts if b is not a for port in b.facts.ports] for a in hosts}
    with contextlib.ExitStack() as cleanup:
        probes = {}
        for host in hosts:
            command = f"/usr/bin/{host.facts.python} -I -c 'exec(eval(input()))'"
            probes[host.name] = probe = cleanup.enter_context(host.shell.start(command))
            listed = [(ips[name], *port) for name, port in targets[host.name]]
            task = {
                "nonce": nonce,
                "name": host.name,
                "ip": ips[host.name],
                "ports": host.facts.ports,
                "targets": listed,
            }
            _send(probe, f"{program!a}\n{json.dumps(task)}")
        _, sent, seen = (_next_step(probes) for _ in range(3))
    blocked = [
        (source, target, port)
        for source in targets
        for (target, port), is_sent in zip(targets[source], sent[source], strict=True)
        if not is_sent or (port.protocol == "udp" and source not in seen[target])
    ]
    return PortResults(blocked, {(source, target): ip for target in seen for source, ip in seen[target].items()})


def _next_step(probes: Mapping[str, subprocess.Popen[bytes]]) -> dict[str, Any]:
    """Wait for the results of all hosts, and let them continue."""
    results = {}
    for name, probe in probes.items():
        assert probe.stdout is not None
        assert probe.stderr is not None
        line = next((line for line in probe.stdout if line.startswith(b"gary-probe ")), None)
        if line is None:
            cause = probe.stderr.read().decode(errors="replace").strip().rpartition("\n")[2]
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot test the ports on {name}: {cause}")
        results[name] = json.loads(line.partition(b" ")[2])
    for probe in probes.values():
        _send(probe, "")
    return results


def _send(probe: subprocess.Popen[bytes], line: str) -> None:
    assert probe.stdin is not None
    with contextlib.suppress(BrokenPipeError):  # The next step reports why the probe has ended.
        probe.stdin.write(line.encode() + b"\n")
        probe.stdin.flush()
