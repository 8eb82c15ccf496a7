"""``gary doctor`` checks of backups, copies and transfers. An application's problems are in ``conditions.py``."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_duration
from gary.core.commands.node_names import counted, listed
from gary.text.shell_commands import shell_command


def backups(facts: HostFacts) -> Iterable[Finding]:
    """Report the age of each application's last complete backup, unless a problem is reported instead."""
    for found in facts.backups:
        name, now = found.application, shell_command("gary backup {}", found.application)
        last = f"{name} has no complete backup"
        if found.age_s is not None:
            last = f"the last complete backup of {name} is {format_duration(found.age_s)} old"
        if found.is_paused:
            resume = shell_command("gary start {} --resume", name)
            remedy = f"once its original no longer runs elsewhere, run: {resume}"
            yield Finding(
                "backups", Severity.WARNING, last, "a restore has paused its scheduled backups and jobs", remedy
            )
        elif found.age_s is None and not found.was_restored:
            why = "it could not be restored after the loss of a host, and a deploy does not restore earlier backups"
            look = shell_command("gary restore {} --dry-run", name)
            remedy = f"if it has lost its data, restore that first (see '{look}'); otherwise run: {now}"
            yield Finding("backups", Severity.WARNING, f"{last} since it was deployed", why, remedy)
        elif found.warning or found.age_s is None:
            why = found.warning or "it could not be restored after the loss of a host"
            yield Finding("backups", Severity.WARNING, last, why, f"{'fix that, and ' * bool(found.warning)}run: {now}")
        elif found.check_age_s is None:
            yield Finding("backups", Severity.WARNING, last, "its repository has not been checked yet", f"run: {now}")
        else:
            checked = f"its repository was checked {format_duration(found.check_age_s)} ago"
            yield Finding("backups", Severity.OK, f"{last}, and {checked}")


def replication(facts: HostFacts) -> Iterable[Finding]:
    """Report each replicated group's current copies, and give advice about its snapshots."""
    for group in facts.replication:
        slot = group.slot
        for host, remedy in group.unordered:
            what = f"snapshots of {slot} that {host} takes can have empty or incomplete files"
            why = "its btrfs is mounted without flushoncommit; that harms programs that do not sync, such as git"
            yield Finding("replication", Severity.WARNING, what, why, remedy)
        if group.slow_sync_ms:
            what = f"the disk of {group.home} is too slow for {slot}"
            why = f"it is busy most of the time, and a synced write of replicated data takes {group.slow_sync_ms} ms"
            move = shell_command("gary move {} --to NODE", slot)
            remedy = f"let the program commit less often, or move it to a host with a faster disk: {move}"
            yield Finding("replication", Severity.WARNING, what, why, remedy)
        if group.current:
            yield Finding("replication", Severity.OK, f"{slot} has a current copy on {listed(group.current)}")
        if group.kept:
            what = f"{slot} has {counted(group.kept, 'kept snapshot')}"
            why = "such a snapshot has writes that the service no longer has, and occupies disk space"
            remedy = f"to restore or remove it, see: {shell_command('gary snapshots {}', slot)}"
            yield Finding("replication", Severity.WARNING, what, why, remedy)


def transfers(facts: HostFacts) -> Iterable[Finding]:
    """Check that this node can connect to the port on which peers serve images and files.

    A blocked port is only a warning: the firewall may be on another host, and public images do not need the port.
    """
    if failed := [f"{peer} ({failure})" for peer, failure in facts.transfer_ports if failure]:
        what = f"cannot connect to the port for image and file transfers on {listed(failed)}"
        why = (
            "a firewall probably blocks the port; this node cannot take over a service whose image only those "
            "nodes have"
        )
        remedy = "open that TCP port between the hosts, or set content_port on those hosts to an open port"
        yield Finding("transfers", Severity.WARNING, what, why, remedy)
    elif facts.transfer_ports:
        peers = listed([peer for peer, _ in facts.transfer_ports])
        yield Finding("transfers", Severity.OK, f"no firewall blocks image and file transfers with {peers}")


def content(facts: HostFacts) -> Iterable[Finding]:
    """Report each image or file that this host cannot download."""
    why = (
        "services that need this image or file cannot start on this host, and other hosts cannot download it from here"
    )
    for lack in facts.failed_downloads:
        yield Finding("content", Severity.WARNING, lack, why, "fix the reported error; the agent keeps retrying")
