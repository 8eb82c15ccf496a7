"""The replies about the cluster's nodes: their versions, joining, leaving and draining."""

from typing import Literal, NotRequired, TypedDict, final

from gary.protocol.replies.problems import ProblemRow
from gary.protocol.replies.routing import Location


class VersionReply(TypedDict):
    """Peers get none of the optional fields."""

    version: str
    protocol: int
    node: str
    name: str
    cluster: str
    engine_socket: NotRequired[str]
    is_key_socket: NotRequired[bool]
    network_range: NotRequired[str]


class MeasuredMemory(TypedDict):
    total_bytes: int
    free_bytes: int
    guessed_bytes: int
    free_swap_bytes: int


@final
class NodeRow(TypedDict):
    """``conditions`` is None if the node is down or has not reported them."""

    node: str
    name: str
    address: str
    status: str
    version: str
    missed_by: list[str]
    conditions: dict[str, bool] | None
    problems: list[ProblemRow]
    self: bool
    accepting: bool
    drained: bool
    only_votes: bool
    labels: dict[str, str]
    runtimes: list[str]
    cpus: float
    memory_bytes: int
    containers: int
    containers_max: int
    cpus_reserved: float
    memory_reserved_bytes: int
    measured_memory: MeasuredMemory | None
    private_networks: bool
    host_ports: list[str]
    deployments: int
    platform: str
    emulates: list[str]
    engine_runtimes: list[str]
    engine_labels: dict[str, str]
    gpus: bool
    declines: list[str]
    bind_dirs: list[str]
    allowed_resources: list[str]


@final
class ExpelledNode(TypedDict):
    node: str
    name: str
    status: Literal["expelled"]


class UnseenNode(TypedDict):
    node: str
    name: str
    address: str


class NodesReply(TypedDict):
    """``unseen`` has the IDs of the stored peers that gossip does not know, and ``unseen_nodes`` describes them."""

    nodes: list[NodeRow | ExpelledNode]
    unseen: NotRequired[list[str]]
    unseen_nodes: NotRequired[list[UnseenNode]]


class KeptStateReply(TypedDict):
    """``kept_until``: when the node deletes its state from before an upgrade, or None if it has none."""

    kept_until: float | None


class NodeVersion(KeptStateReply):
    """``error``: why ``kept_until`` is unknown, or empty."""

    node: str
    name: str
    status: str
    version: str
    format: int
    self: bool
    is_upgraded: bool
    error: str


class UpgradeReply(TypedDict):
    """``has_ended``: all nodes are upgraded, and none has kept its old state."""

    format: int
    has_ended: bool
    nodes: list[NodeVersion]


class JoinReply(TypedDict):
    """``namesakes`` has the addresses of other live nodes with this node's ``name``."""

    joined: bool
    nodes: int
    name: NotRequired[str]
    namesakes: NotRequired[list[str]]
    already: NotRequired[bool]


@final
class LeaveReply(TypedDict):
    left: bool
    message: str


class CheckNeedsReply(TypedDict):
    """Whether the host has each need, or None if it cannot tell."""

    found: list[bool | None]


class StayingSlot(TypedDict):
    """``fails_over``: another host takes over from a copy if this one goes down.

    ``needs_host``: it may work with programs on this host that are outside its application.
    """

    application: str
    slot: str
    fails_over: NotRequired[bool]
    needs_host: NotRequired[bool]


class AnchoredSlot(StayingSlot):
    """A replica without data that a drain leaves on its host."""

    reason: str


class StayingReply(TypedDict):
    staying: list[StayingSlot]


@final
class DrainItem(TypedDict):
    message: str
    moving: int


@final
class DrainReply(TypedDict):
    """An undrain has none of the optional fields. Only a dry run has ``leaving``: the replicas to move or stop.
    The client adds ``stuck``: those of them that no other host can take.

    In ``withheld``, the agent locates the deployments whose slots it may not see. The client asks those for their
    ``staying`` slots, and leaves the IDs of the ones that refuse.
    """

    node: str
    name: str
    drained: bool
    warnings: NotRequired[list[str]]
    leaving: NotRequired[list[StayingSlot]]
    stuck: NotRequired[list[AnchoredSlot]]
    staying: NotRequired[list[StayingSlot]]
    anchored: NotRequired[list[AnchoredSlot]]
    withheld: NotRequired[list[Location | str]]


class DrainNodeReply(TypedDict, total=False):
    """A node that is not drained reports only that, except in a dry run."""

    drained: bool
    moving: int
    is_done: bool
    is_stranded: bool
    leaving: list[StayingSlot]
    staying: list[StayingSlot]
    anchored: list[AnchoredSlot]
    withheld: list[str]
    warnings: list[str]
    obstacles: list[str]
    detail: str
