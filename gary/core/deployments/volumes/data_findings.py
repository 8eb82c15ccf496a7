"""What a node has found wrong with the data on its host or with a certificate, as it tells the other members. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from gary.model.identity import NodeId, Slot
from gary.model.problem_codes import DOMAIN_CODES, ProblemCode


@dataclass(frozen=True, slots=True, order=True)
class DataFinding:
    """``code`` is a ``ProblemCode``. ``name``: that of the ``DataMount``, or empty for all anonymous volumes.

    A finding about a second instance has the ``name`` of that container, and a ``fix``, which depends on it.
    One about writes outside the mounts has the ``name`` ``CONTAINER_ID:DIRECTORY``.
    One about a domain or its certificate has the domain as its ``name``, and no ``slot``.
    One about an external secret has that as its ``name``, and no ``slot``.
    Any other ``fix`` replaces the usual one for its code.
    """

    node: NodeId
    slot: Slot
    code: str
    name: str
    cause: str
    fix: str = ""

    @property
    def is_about_instance(self) -> bool:
        return self.code in (ProblemCode.SECOND_INSTANCE, ProblemCode.SECOND_INSTANCE_SUSPECTED)

    @property
    def is_about_domain(self) -> bool:
        return self.code in DOMAIN_CODES

    @property
    def is_about_container(self) -> bool:
        """Whether the finding ends with a container or a change of its host, and not with ``gary accept``."""
        of_host = ProblemCode.NO_NETWORK, ProblemCode.ADDRESS_MISSING, ProblemCode.BACKUPS_ELSEWHERE
        return self.is_about_instance or self.code in (
            ProblemCode.WRITES_OUTSIDE_MOUNTS,
            ProblemCode.DATA_OUTDATED,
            ProblemCode.PATH_EMPTY,
            ProblemCode.SECRET_NOT_APPLIED,
            *of_host,
        )


def encode_findings(findings: Iterable[DataFinding]) -> list[list[str]]:
    return [[each.slot, str(each.code), each.name, each.cause, each.fix] for each in findings]


def decode_findings(node: NodeId, entries: Any) -> tuple[DataFinding, ...]:
    """Raises ``ValueError`` or ``TypeError``."""
    fields = [(slot, code, name, cause, fix) for slot, code, name, cause, fix, *_ in entries]
    if not all(isinstance(text, str) for each in fields for text in each):
        raise TypeError("invalid data finding: expected strings")
    return tuple(DataFinding(node, *each) for each in fields)
