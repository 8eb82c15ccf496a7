"""Exceptions of the crdt package. A call that raises one of them leaves the replica unchanged."""

from __future__ import annotations


class CrdtError(Exception):
    """The base class of this package's exceptions."""


class CorruptReplica(CrdtError):
    """A snapshot or stored change is damaged or belongs to another kind of document. Nothing was loaded."""


class WriteRefused(CrdtError):
    """The caller requested an invalid write, such as an oversized value, a bad key or an unknown map. Nothing was
    written.
    """


class LibraryFailed(CrdtError):
    """The Automerge library failed on a valid request. The replica is unchanged."""


class MalformedChange(CrdtError):
    """The bytes of a change or snapshot are invalid, or use Automerge features that this package never writes."""


class MalformedMessage(CrdtError):
    """A peer sent bytes that are not a valid message of the document sync protocol."""
