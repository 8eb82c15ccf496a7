"""What one member tells another about its own part of a deployment. The status is built from these reports."""

from typing import NotRequired, TypedDict


class PortRow(TypedDict):
    container_port: int
    protocol: str
    host_ip: str
    host_port: int


class ReportedContainer(TypedDict):
    slot: str
    id: str
    state: str
    restarts: int
    ports: list[PortRow]


class FailureSummary(TypedDict):
    """A failed container whose output is saved. ``generation`` is missing if the document no longer has it."""

    slot: str
    generation: NotRequired[int]
    at: float
    reason: str
    check_output: str


class ReportedReason(TypedDict):
    text: str
    code: str
    exit_code: int | None


class ReplicaNetwork(TypedDict):
    name: str
    address: str
    shared: bool


class ReportedReplica(TypedDict):
    """``exposed`` has ports such as ``80/tcp``."""

    slot: str
    host_network: bool
    networks: list[ReplicaNetwork]
    exposed: list[str]
    ports: list[PortRow]


class ReportedContent(TypedDict):
    """One variant of an image, or one large file."""

    held: bool
    stored_bytes: int
    reason: str
    engine_id: NotRequired[str]


class ReportReply(TypedDict, total=False):
    """A malformed report counts as an empty one.

    ``restarts``, ``reasons``, ``restoring`` and ``declined`` are by slot, and ``assessments`` by ``NODE/SLOT``.
    ``declined`` counts nodes by their reason. ``sizes`` has the bytes of each volume. ``trouble``: why the node cannot
    write the document. ``engines_down``: the runtimes that the deployment uses, and that do not respond.
    """

    containers: list[ReportedContainer]
    restarts: dict[str, int]
    reasons: dict[str, ReportedReason]
    assessments: dict[str, str]
    declined: dict[str, dict[str, int]]
    address: str
    trouble: str
    engines_down: list[str]
    sizes: dict[str, int]
    restoring: dict[str, str]
    one_offs: list[str]
    replicas: list[ReportedReplica]
    failures: list[FailureSummary]
    content: dict[str, ReportedContent]
