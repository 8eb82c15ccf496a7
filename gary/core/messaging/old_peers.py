"""Decide which messages are still exchanged with a peer whose Gary is too old (``Cluster.refused``).

Neither side may take the other for dead, or each would start the other's replicas. So gossip goes on, and so do the
messages on which that judgement depends. Documents, offers, invitations and requests are dropped in both directions.

The two sides' documents then drift apart although both are up. The old side cannot be told to wait, so this side does:
while a member is refused (``ClusterView.refused_members``), it starts no replica and takes no floating address that
the old side may have started or taken. It also accepts no command that changes the deployment.

An old member that returns does not learn that its replicas were replaced, and runs them again, as during a partition.
The replacements stay, because this side cannot learn whether the old member's containers work (rule 5).

A peer is judged by its last profile, also while it is down. One whose profile has not arrived yet is not refused:
the profile follows within a few round trips, and a member that has not synced waits longer than that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from gary.core.messaging.messages import (
    CertificateExchange,
    CompareLedger,
    ContactAnswer,
    ContactQuery,
    GroupReport,
    GroupReports,
    LedgerStatements,
    Message,
)

_STILL_EXCHANGED: Final = (
    # A second opinion on a node that seems down.
    ContactQuery,
    ContactAnswer,
    # Without its lease, a home is fenced and replaced, and its last writes are lost.
    GroupReport,
    # A node that misses a rotation of the CA can no longer connect.
    CertificateExchange,
    CompareLedger,
    LedgerStatements,
)


def exchanged_parts(message: Message) -> Sequence[Message]:
    """Return what is sent to a refused peer, or accepted from it, in place of ``message``."""
    if isinstance(message, GroupReports):
        return message.reports  # Gary 0.14 ignores a batch.
    return (message,) if isinstance(message, _STILL_EXCHANGED) else ()
