"""A problem of an application or a host, as ``gary ps``, ``status`` and ``nodes`` report it."""

from typing import NotRequired, TypedDict


class ProblemRow(TypedDict):
    """``code`` is a ``ProblemCode`` or the name of a host fault. ``node`` is None if no single host is the cause.

    ``service``: that of the replica, for the ``REPLICA_CODES``.
    """

    node: str | None
    node_name: str | None
    code: str
    cause: str
    fix: str
    title: NotRequired[str]
    service: NotRequired[str]


class WithProblems(TypedDict):
    problems: list[ProblemRow]
