"""The replies about trust and access: invitations, expulsions, the CA and grants. Times are Unix times."""

from typing import NotRequired, TypedDict, final

from gary.protocol.replies.common import Fields


class GrantRow(TypedDict):
    key: str
    name: NotRequired[str | None]
    role: str
    expires_at: int | None
    expired: bool
    granted_on: str


class GrantLimits(TypedDict):
    containers: int
    memory_mib: int
    processes: int


class PatternGrantRow(GrantRow):
    pattern: str
    domains: list[str]
    limits: GrantLimits


class OwnCertificate(TypedDict):
    root: str
    present: bool


class Expulsion(TypedDict):
    node: str
    name: str
    by: list[str]
    at: float
    opponents: list[str]


class TrustReply(TypedDict):
    cluster: str
    vouches: bool
    certificate: OwnCertificate
    roots: list[str]
    trusted_until: list[int]
    expelled: list[Expulsion]
    operators: list[str]
    grants: list[GrantRow]
    pattern_grants: list[PatternGrantRow]


class InviteReply(TypedDict):
    token: str
    id: str
    uses: int
    expires_at: int
    address: str


class InvitationRow(TypedDict):
    id: str
    state: str
    uses: int
    admitted: list[str]
    expires_at: int


class InvitationsReply(TypedDict):
    invitations: list[InvitationRow]


class RevokeReply(TypedDict):
    revoked: str


class PlanExpulsionReply(TypedDict):
    node: str
    name: str
    warnings: list[str]


class ExpelReply(TypedDict):
    expelled: str
    name: str
    warnings: NotRequired[list[str]]


class RotateReply(TypedDict):
    """Only an urgent rotation has ``operators``."""

    root: str
    until: int
    away: list[str]
    operators: NotRequired[list[str]]


class ExportCaReply(TypedDict):
    cluster: str
    root: str
    key: str


class ImportCaReply(TypedDict):
    root: str
    changed: bool


@final
class AdmitReply(TypedDict):
    admitted: str


@final
class GrantReply(TypedDict):
    """A change for the cluster has no ``name``. A revocation has no ``role`` and no ``expires_at``.

    ``gary grant --with-shared`` adds what has happened to each ``shared`` secret and network.
    """

    name: NotRequired[str]
    operator: str
    granted: bool
    role: NotRequired[str]
    expires_at: NotRequired[int | None]
    warnings: NotRequired[list[str]]
    shared: NotRequired[list[Fields]]


class CheckGrantReply(TypedDict):
    may_use: bool
    has_lost: bool


class CountPreviewsReply(TypedDict):
    """``replicas`` is by a salted hash of each preview's ID. ``one_offs``: only those on the node that replies."""

    replicas: dict[str, int]
    one_offs: int


class SearchDomainsReply(TypedDict):
    taken: list[str]
