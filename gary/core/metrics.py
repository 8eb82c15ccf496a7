"""Compute the node's gauge metrics. The agent loads this module for the first scrape."""

from __future__ import annotations

from gary.core.deployments.documents.promises import PromiseState
from gary.core.node import Node
from gary.core.replication.store.history import kept_snapshots


def gauges(here: Node) -> dict[str, float]:
    deployments = here.deployments.values()
    kept = [promise for d in deployments for promise in d.state.promises_of(here.node)]
    backup_age_s, backups_failing = here.backups.summary()
    groups = list(here.replicator.all_groups())
    copy_ages_s = (age_s for group in groups for age_s in group.late_copies.ages_s().values())
    kept_by_group = (kept_snapshots(g.local.store.snapshots, g.local.saved) for g in groups)
    rates = sorted((g.local.deployment.id, g.local.store.load.written_bytes_per_day(here.clock.now)) for g in groups)
    written_by_image = dict(rates)  # An application's groups share one, and the busiest has the latest figure.
    return {
        "alive_members": len(here.cluster.alive),
        "known_members": here.swim.known,
        "local_health": here.swim.local_health,
        "deployments": len(deployments),
        "promises": len(kept),
        "promises_healthy": sum(promise.state is PromiseState.HEALTHY for promise in kept),
        "documents_changes": sum(d.document.replica.change_count for d in deployments),
        "documents_bytes": sum(d.document.replica.size_bytes for d in deployments),
        "malformed_facts": sum(d.state.malformed for d in deployments),
        "unwritten": len(here.write_queue) + sum(d.unwritten for d in deployments),
        "engines_away": len(here.engines.away()),
        "events": len(here.events.past),
        "journals_bytes": sum(journal.stored_bytes for journal in here.journals.by_scope.values()),
        "backup_age_seconds": backup_age_s,
        "backup_check_age_seconds": here.backups.highest_check_age_s(),
        "backups_failing": backups_failing,
        "copy_age_seconds": max(copy_ages_s, default=0.0),
        "copies_late": sum(group.late_copies.count for group in groups),
        "copies_damaged": sum(bool(group.local.store.damage) for group in groups),
        "replication_written_bytes_per_day": sum(written_by_image.values()),
        "snapshots_kept": sum(map(len, kept_by_group)),
    }
