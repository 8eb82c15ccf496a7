"""Replies about the edits in writable relative bind mounts.

A file's name is its percent-encoded path in the mount, or ``.`` if the mount is a single file.
"""

from __future__ import annotations

from typing import TypedDict


class LeftEdit(TypedDict):
    """``change``: ``added``, ``changed``, ``deleted`` or ``mode``. ``is_conflict``: the host's file has changed too."""

    name: str
    change: str
    is_conflict: bool


class LeftEdits(TypedDict):
    """The edits that one host lacks.

    ``cause`` is an ``Obstacle``, and ``reason`` its description. ``slot`` has the mount at ``target`` on that host.
    ``edits`` has the first of ``count`` edits, and is empty if the files cannot be compared.
    """

    path: str
    node_name: str
    cause: str
    reason: str
    slot: str
    target: str
    count: int
    edits: list[LeftEdit]


class LeftEditsReply(TypedDict):
    hosts: list[LeftEdits]


class InspectUploadReply(TypedDict):
    """The fields of ``InspectedUpload``."""

    version: str
    identity: str
    modes: str
    applied: str
    files: dict[str, str]


class ListUploadReply(TypedDict):
    files: dict[str, str]
