"""Writes the commands that open a host's firewall for its peers. No IO."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence

from gary.cli.setup.facts import Port
from gary.text.shell_commands import shell_command


def firewall_rules(firewall: Mapping[str, str], peers: Sequence[str], ports: Sequence[Port]) -> Iterator[str]:
    """``firewall`` is the output of ``inspect_the_firewall`` in ``host.sh``."""
    numbers = {port.protocol: ",".join(str(p.number) for p in ports if p.protocol == port.protocol) for port in ports}
    is_ipv6, sources = ":" in peers[0], ",".join(peers)
    if firewall["ufw"]:
        for peer in peers:
            for protocol, listed in numbers.items():
                yield shell_command("ufw allow proto {} from {} to any port {}", protocol, peer, listed)
        return
    if firewall["firewalld"]:
        for peer in peers:
            source = f"rule family=ipv{6 if is_ipv6 else 4} source address={peer}"
            rules = [f"{source} port port={port.number} protocol={port.protocol} accept" for port in ports]
            yield shell_command("firewall-cmd --permanent {}", {"--add-rich-rule": rules})
        yield "firewall-cmd --reload"
        return
    family = "ip6" if is_ipv6 else "ip"
    chains = _input_chains(firewall["chains"], family)
    for protocol, listed in numbers.items():
        for chain in chains:
            rule = f"{family} saddr {{{sources}}} {protocol} dport {{{listed}}} accept"
            yield shell_command("nft insert rule {} {}", chain, rule)
        if not chains:
            match = {"-s": sources, "-p": protocol}
            rule = shell_command("iptables -I INPUT {} -m multiport --dports {} -j ACCEPT", match, listed)
            yield rule.replace("ip", family, 1)
    yield "# Add the rules to the file that is loaded at boot too."


def _input_chains(listing: str, family: str) -> list[list[str]]:
    """Return the family, table and name of each chain of nftables that filters input and is not that of iptables."""
    chains = (entry["chain"] for entry in json.loads(listing or "{}").get("nftables", ()) if "chain" in entry)
    return [
        [chain["family"], chain["table"], chain["name"]]
        for chain in chains
        if (chain.get("hook"), chain.get("type")) == ("input", "filter") and chain["family"] in (family, "inet")
        if (chain["family"], chain["name"]) != (family, "INPUT") and not chain["table"].startswith("gary-")
    ]
