"""Derives the Linux driver's firewall rules and DNS table from the wanted state."""

from __future__ import annotations

from functools import cached_property

from gary.network.base import NetworkSettings, Wanted
from gary.network.checks import checked
from gary.network.dns.base import Table
from gary.network.dns.supervisor import table
from gary.network.firewall.load_balancing_and_isolation import ruleset
from gary.network.firewall.local_detour import detour_rules
from gary.network.local_agents import is_local_peer, rules, with_local_peers


class Plan:
    """``valid`` is what can be applied of the ``requested`` state, and ``errors`` explains the rest."""

    def __init__(self, requested: Wanted, settings: NetworkSettings) -> None:
        self.requested = requested
        self._settings = settings
        self._own, self.errors = checked(requested)
        self._neighbours = [peer for peer in self._own.peers if is_local_peer(peer)]
        self.valid = with_local_peers(self._own, self._neighbours)

    @cached_property
    def firewall(self) -> str:
        return ruleset(self.valid) + rules(self.valid, self._neighbours)

    @cached_property
    def detour(self) -> str:
        return detour_rules(self._own.networks, self.valid.networks, self._settings)

    @cached_property
    def names(self) -> Table:
        return table(self.valid.networks)
