"""The replies to changes of a deployment, and to the questions that a deploy asks other nodes."""

from typing import NotRequired, TypedDict, final

from gary.protocol.replies.common import Fields
from gary.protocol.replies.images import MovedTag, PinnedImage
from gary.protocol.replies.uploads import LeftEdits


class ChangeRow(TypedDict):
    """``service`` is empty for a change to the whole application."""

    service: str
    action: str
    detail: str


class HostLossRow(TypedDict):
    """What the loss of its host does to a stateful service. The CLI adds ``now`` if it is worse off at present."""

    service: str
    outcome: str
    lacks: NotRequired[str]
    now: NotRequired[str | None]


class EarlierOutcomes(TypedDict):
    """The services that failed over, were caches, or changed their address, with the previous spec."""

    fails_over: list[str]
    caches: list[str]
    address_changes: list[str]


class ComposeData(TypedDict):
    target: str
    source: str


class LeftFiles(TypedDict):
    count: int
    paths: list[str]


class ComposeContainer(TypedDict):
    """``slot`` is None if no replica replaces the container. One that ``has_finished`` does not run again."""

    name: str
    service: str
    slot: str | None
    image_id: str
    is_running: bool
    data: list[ComposeData]
    left_files: LeftFiles
    has_finished: bool


class TakeOverFields(TypedDict):
    """``containers`` are in the order in which they stop."""

    node: str
    node_name: str
    directory: str
    containers: list[ComposeContainer]


class TiedServices(TypedDict):
    """Services that run on one host, and a sentence for each tie between them."""

    services: list[str]
    reasons: list[str]


class DeployDetails(TypedDict, total=False):
    """The fields of a ``DeployReply`` that depend on the command."""

    # If services must run on one host
    together: list[TiedServices]
    # In a deploy to a drill, which has no domains
    is_drill: bool
    # In a deploy: whether an earlier release has worked, and is kept
    can_roll_back: bool
    # In a rollback
    to_generation: int
    merged_with: list[int]
    from_stamp: str
    old_secrets: list[str]
    done_jobs: list[str]
    # If the deployment existed
    replicas_before: dict[str, int]
    stamp: str
    # The relative bind mounts that need no upload
    seeds_needless: list[str]
    host_paths: list[str]
    # The writable relative bind mounts whose edits some host may not get, and those whose edits this deploy sends
    kept_mounts: list[str]
    updated_mounts: list[str]
    # The read-only host paths that no host has, and that may be empty
    absent_paths: list[str]
    # If the command can change how data is replicated
    host_loss: list[HostLossRow]
    address_changes: list[str]
    before: EarlierOutcomes
    stops_failing_over: list[str]
    # The warnings of an update that were already true before it
    known_warnings: list[str]
    # With ``take_over``. It is None if there is nothing left to take over.
    take_over: TakeOverFields | None
    # Added by the client, except in a rollback
    left_edits: list[LeftEdits]
    # Added by the client
    services: list[str]
    images: list[PinnedImage]
    moved_tags: list[MovedTag]
    has_large_files: bool
    has_unresolved_images: bool
    # In a dry run: the services whose images the deploy would build, so that they may change too
    to_build: list[str]


@final
class DeployReply(DeployDetails):
    """The plan of any command that makes a new generation. ``durable_on`` is empty if nothing was stored."""

    name: str
    id: str
    generation: int
    created: bool
    changes: list[ChangeRow]
    notes: list[str]
    warnings: list[str]
    with_new_mounts: list[str]
    durable_on: list[str]
    without_network: list[str]


class KeptData(TypedDict):
    node_name: str
    names: list[str]


class RemoveReply(TypedDict):
    removed: str
    has_replicated_data: bool
    data_hosts: list[str]
    kept_data: list[KeptData]
    deleted_data: NotRequired[list[str]]


class GenerationOrigin(TypedDict):
    """``action`` is None if it was not recorded. ``key_name`` is from an admin, and the next four from the client."""

    at: float
    action: str | None
    host: str
    operator: str | None
    key_name: NotRequired[str | None]
    user: NotRequired[str | None]
    message: NotRequired[str | None]
    commit: NotRequired[str | None]
    has_changes: NotRequired[bool]
    changes: list[ChangeRow]


class ConfigReply(TypedDict):
    """``config`` has no secret. Unless ``has_values``, variables and commands are hidden too."""

    name: str
    generation: int
    has_values: bool
    config: dict[str, object]


class OverrideRow(TypedDict):
    """The concurrent command that has decided a ``setting``. ``service`` is empty for one of the application."""

    generation: int
    stamp: str
    service: str
    setting: str


class GenerationRow(GenerationOrigin):
    generation: int
    stamp: str
    current: bool
    outcome: str
    can_roll_back: bool
    overridden_by: list[OverrideRow]


class HistoryReply(TypedDict):
    name: str
    generations: list[GenerationRow]


class ViolationRow(TypedDict):
    """A replica on a node that does not satisfy its constraints."""

    slot: str
    node: str
    node_name: str
    reason: str
    stateful: bool


MovedSlot = TypedDict("MovedSlot", {"slot": str, "from": str, "to": str, "reason": str})
UnmovedSlot = TypedDict("UnmovedSlot", {"slot": str, "from": str, "reason": str})


@final
class RebalanceReply(TypedDict):
    """Only a dry run has ``truncated``."""

    name: str
    dry_run: bool
    moves: list[MovedSlot]
    failed: list[UnmovedSlot]
    violations: list[ViolationRow]
    truncated: NotRequired[bool]


class OfferSlotsReply(TypedDict, total=False):
    is_stateful: bool
    is_gone: bool


class SecretReply(TypedDict):
    origin: str


class CheckAddressesReply(TypedDict):
    used: str


class CheckReplicationReply(TypedDict):
    problems: list[str]


class MeasureDataReply(TypedDict):
    size_bytes: int


class LayerFilesReply(TypedDict):
    """The ``LayerFiles`` of each container, by its ID."""

    containers: dict[str, Fields]


SurveyReply = Fields
