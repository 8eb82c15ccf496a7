"""The catalogue of fault kinds by name, with their weights for random fault injection."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from simulations.faults import (
    addresses,
    disks,
    engines,
    hosts,
    images,
    maintenance,
    network,
    operators,
    poison,
    replication,
    stores,
)
from simulations.faults.base import Fault


@dataclass(frozen=True, slots=True)
class Kind:
    """A fault class and its settings for random injection.

    ``weight`` is its relative frequency, ``hosts_max`` the most hosts that it affects, and ``stops_agents`` whether it
    stops their agents. A fault that ``needs_images`` is injected only if the scenario declares images, and one that
    ``needs_replication`` only if it has a replicated service. Planned work ``is_harmless``: it must lose no write.
    """

    make: type[Fault]
    weight: int = 1
    hosts_max: int = 1
    stops_agents: bool = False
    needs_images: bool = False
    needs_replication: bool = False
    is_harmless: bool = False


def name_of(fault: Fault | type[Fault]) -> str:
    """Return the name of a fault in scenario files: its class name in kebab case, such as ``power-loss``."""
    kind = fault if isinstance(fault, type) else type(fault)
    return re.sub(r"(?<!^)(?=[A-Z])", "-", kind.__name__).lower()


def _named(*kinds: Kind) -> dict[str, Kind]:
    return {name_of(kind.make): kind for kind in kinds}


KINDS: Final[dict[str, Kind]] = _named(
    Kind(network.Partition, 3, hosts_max=1_000_000),
    Kind(network.Isolation, 3, hosts_max=2),
    Kind(network.OneWay, 2, hosts_max=2),
    Kind(network.Loss, 2, hosts_max=1_000_000),
    Kind(network.Slowness, 2, hosts_max=10),
    Kind(network.Stalls, 2, hosts_max=1_000_000),
    Kind(network.Duplication, 2, hosts_max=1_000_000),
    Kind(network.Reordering, 2, hosts_max=1_000_000),
    Kind(network.Narrowness, 1, hosts_max=5),
    Kind(network.PairCut, 0, hosts_max=2),
    Kind(network.TunnelBlocked, 0),
    Kind(network.SmallMtu, 0),
    Kind(addresses.AddressChange, 0, stops_agents=True),
    Kind(addresses.Clone, 0),
    Kind(addresses.FirewallFlush, 0),
    Kind(hosts.PowerLoss, 4, hosts_max=2, stops_agents=True),
    Kind(hosts.HostReplaced, 1, stops_agents=True),
    Kind(hosts.AgentCrash, 4, hosts_max=2, stops_agents=True),
    Kind(hosts.Upgrade, 1, hosts_max=2, is_harmless=True),
    Kind(hosts.Pause, 3, hosts_max=2),
    Kind(hosts.Starvation, 2, hosts_max=3),
    Kind(hosts.ClockJump, 1, hosts_max=3),
    Kind(hosts.ClockDrift, 1, hosts_max=3),
    Kind(hosts.Standstill, 1),
    Kind(disks.DiskFull, 2, hosts_max=2),
    Kind(disks.DiskErrors, 0),
    Kind(disks.DiskSlow, 2, hosts_max=3),
    Kind(disks.DiskLost, 0),
    Kind(disks.DiskUnreadable, 0),
    Kind(disks.DiskRestored, 1),
    Kind(disks.DiskForgets, 1),
    Kind(disks.DiskCorrupted, 1),
    Kind(disks.DiskDamaged, 1),
    Kind(engines.EngineDown, 2, hosts_max=2),
    Kind(engines.EngineRestart, 2, hosts_max=2),
    Kind(engines.EngineSlow, 1, hosts_max=3),
    Kind(engines.EngineHang, 1, hosts_max=2),
    Kind(engines.RuncFails, 0),
    Kind(engines.EngineLies, 1, hosts_max=2),
    Kind(engines.ContainerCrash, 4, hosts_max=3),
    Kind(engines.CrashLoop, 1, hosts_max=2),
    Kind(engines.HealthFlap, 1, hosts_max=2),
    Kind(engines.ContainerPause, 4, hosts_max=3),
    Kind(engines.ContainerUnpause, 6, hosts_max=1_000_000, needs_replication=True),
    Kind(images.RegistryDown, 2, needs_images=True),
    Kind(images.RegistrySilent, 2, needs_images=True),
    Kind(images.TagMoved, 2, hosts_max=3, needs_images=True),
    Kind(images.ImagesPruned, 2, hosts_max=3, needs_images=True),
    Kind(images.ImagesDamaged, 2, hosts_max=2, needs_images=True),
    Kind(poison.Poison, 1),
    Kind(operators.Scale, 4, is_harmless=True),
    Kind(operators.Update, 3, is_harmless=True),
    Kind(operators.BadVersion, 1),
    Kind(operators.Revert, 2),
    Kind(operators.ScaleToZero, 1),
    Kind(operators.Expel, 1),
    Kind(operators.Remove, 1),
    Kind(operators.Redeploy, 1),
    Kind(operators.Release, 1),
    Kind(operators.Move, 3, is_harmless=True),
    Kind(operators.Rotate, 1),
    Kind(operators.Drain, 1, stops_agents=True),
    Kind(maintenance.Maintenance, 2, hosts_max=2, is_harmless=True),
    Kind(maintenance.Undrain, 1, is_harmless=True),
    Kind(maintenance.Rebalance, 2, is_harmless=True),
    Kind(maintenance.Shutdown, 2, hosts_max=2, stops_agents=True, is_harmless=True),
    Kind(replication.TransfersBlocked, 3, hosts_max=3, needs_replication=True),
    Kind(stores.StoreErrors, 0, needs_replication=True),
    Kind(stores.StoreHang, 0, needs_replication=True),
    Kind(replication.Promote, 6, needs_replication=True),
    Kind(replication.RestoreSnapshot, 1, needs_replication=True),
    Kind(replication.SetReplication, 4, needs_replication=True, is_harmless=True),
)
"""All fault kinds, by their name in scenario files."""


def usual_weights(*, has_images: bool, has_replication: bool) -> dict[str, int]:
    """Return the weight of each kind of random fault, for a scenario that does not list its own."""
    return {
        name: kind.weight
        for name, kind in KINDS.items()
        if (has_images or not kind.needs_images) and (has_replication or not kind.needs_replication)
    }
