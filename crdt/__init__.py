"""A replicated key-value document (a CRDT built on Automerge), and the sync protocol that keeps its replicas equal.

The package can be used on its own. It has no clock, network or disk access, and identifies peers only by name.
"""

from crdt.changes import ACTOR_SIZE_BYTES
from crdt.chunks import Limits
from crdt.errors import CorruptReplica, CrdtError, LibraryFailed, MalformedChange, MalformedMessage, WriteRefused
from crdt.exchange import Exchange, ExchangeConfig, Outgoing, Received
from crdt.history import Permit
from crdt.messages import MessageLimits
from crdt.replica import Applied, Refusal, Replica

__all__ = [
    "ACTOR_SIZE_BYTES",
    "Applied",
    "CorruptReplica",
    "CrdtError",
    "Exchange",
    "ExchangeConfig",
    "LibraryFailed",
    "Limits",
    "MalformedChange",
    "MalformedMessage",
    "MessageLimits",
    "Outgoing",
    "Permit",
    "Received",
    "Refusal",
    "Replica",
    "WriteRefused",
]
