"""``gary doctor`` checks of what services need to start: their data, and the transfer of images and files."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.core.commands.node_names import listed


def data(facts: HostFacts) -> Iterable[Finding]:
    for held in facts.held:
        what = f"{held.slot} does not run: its data is on {listed(held.hosts)}"
        remedy = (
            "bring that host back. Only if it is gone for good: restore a backup on another host and run "
            f"'gary release {held.slot} --to HOST'; without --to the service starts EMPTY"
        )
        yield Finding("data", Severity.WARNING, what, "Gary does not start a service without its data", remedy)


def transfers(facts: HostFacts) -> Iterable[Finding]:
    """Only a warning: the firewall may be another host's, and public images need no such port."""
    if failed := [f"{peer} ({failure})" for peer, failure in facts.couriers if failure]:
        what = f"the port for images and files cannot be reached at {listed(failed)}"
        why = "a firewall is likely in the way: this node cannot take over a service whose image only they have"
        remedy = "open that TCP port between the hosts, or name another there with the setting content_port"
        yield Finding("transfers", Severity.WARNING, what, why, remedy)
    elif facts.couriers:
        peers = listed([peer for peer, _ in facts.couriers])
        yield Finding("transfers", Severity.OK, f"no firewall drops connections for images and files to {peers}")


def content(facts: HostFacts) -> Iterable[Finding]:
    why = "what needs it cannot start here, and this host keeps no copy for the others"
    for lack in facts.lacks:
        yield Finding("content", Severity.WARNING, lack, why, "mend what it names; the agent goes on trying")
