"""Check that no input crashes an agent (rule 8)."""

from __future__ import annotations

from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host


class Crashes(Checker):
    """Records a violation whenever the driver reports that an unhandled exception has crashed an agent."""

    name = "answering"
    about = "no input crashes an agent"

    def ended(self, cluster: Cluster, host: Host, error: Exception) -> None:
        self.found(cluster, f"the agent on {host.name} crashed: {type(error).__name__}: {error}")
