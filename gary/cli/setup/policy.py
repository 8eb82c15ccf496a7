"""Decides which hosts ``gary setup`` makes decline host access, and what they would then refuse. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from gary.cli.setup.facts import HostFacts
from gary.core.host.host_policy import ALL, Access, HostUse, Policy, normalised

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostNeed

_SETTINGS = ("declines", "bind_dirs", "allowed_resources")


def policies(hosts: Sequence[HostFacts], wanted: Policy) -> dict[str, Policy]:
    """Return the new policy of each chosen host whose policy changes. ``wanted`` is added to what a host has.

    If all members of the cluster decline all host access, a new host does too, with the exceptions that they share.
    """
    hosts = [host for host in hosts if not host.only_votes]  # These decline everything.
    members = [host for host in hosts if host.agent and (host.agent.is_in_use or not host.is_chosen)]
    members = members or [host for host in hosts if ALL in host.policy.declines]
    shared = _common([host.policy for host in members])
    found = {
        host.name: _joined(host.policy, wanted, shared if host not in members and ALL in shared.declines else Policy())
        for host in hosts
    }
    return {host.name: found[host.name] for host in hosts if host.is_chosen and found[host.name] != host.policy}


def _common(policies: Sequence[Policy]) -> Policy:
    lists = {key: [getattr(policy, key) for policy in policies] or [()] for key in _SETTINGS}
    return Policy(**{key: tuple(v for v in own[0] if all(v in each for each in own)) for key, own in lists.items()})


def _joined(*policies: Policy) -> Policy:
    return Policy(
        **{key: tuple(dict.fromkeys(v for each in policies for v in getattr(each, key))) for key in _SETTINGS}
    )


def settings_of(policy: Policy) -> dict[str, Sequence[str]]:
    return {key: getattr(policy, key) for key in _SETTINGS if getattr(policy, key)}


def describe(policy: Policy) -> str:
    exceptions = ", ".join((*policy.bind_dirs, *policy.allowed_resources))
    return "decline all host access" + (exceptions and f" except {exceptions}")


def refusals(policy: Policy, needs: Iterable[HostNeed]) -> Iterator[str]:
    """Yield a line for each of ``needs``, from ``gary doctor --json``, that ``policy`` forbids."""
    policy = Policy(policy.declines, tuple(map(normalised, policy.bind_dirs)), (), policy.allowed_resources)
    for row in needs:
        access = tuple((Access(kind), cause) for kind, cause in row["access"])
        use = HostUse(access, tuple(row["paths"]), tuple(row["resources"]))
        causes = ["it is a plain process"] if row["is_process"] else [cause for _, cause in policy.needs(use)]
        name = f"{row['application']}/{row['service']}" if row["service"] else f"the backups of {row['application']}"
        if causes:
            yield f"{name}: {'; '.join(dict.fromkeys(causes))}".replace("the service ", "it ")
