"""The node that a deployment lives on: who does what there, and what the deployment itself asks of it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Protocol

from gary.core.advertising import Advertising, Settings
from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.document import Document
from gary.core.deployments.host_networks import Shared
from gary.core.deployments.secret_values import Value
from gary.core.deployments.state import State
from gary.core.effects import Effect
from gary.core.engines import Engines
from gary.core.enrolment import Enrolment
from gary.core.events import EventLog
from gary.core.failure_logs import Failures
from gary.core.outbox import Outbox
from gary.core.retained_data import RetainedData
from gary.core.upgrade import Upgrade
from gary.identity import DeploymentId, Generation, NodeId
from gary.runtime.base import Attachment, StartRequest
from gary.spec import Service


class PrivateNetworks(Protocol):
    """This host's part in them. ``mtu``: of its containers' packets. ``space``: from where it draws ranges."""

    mtu: int
    space: IPv4Network

    @property
    def are_on(self) -> bool:
        """Whether this host can have any."""

    def occupied(self, deployment: DeploymentId) -> Collection[IPv4Network]:
        """The addresses that mean something here, and are not for the networks of ``deployment``."""

    def lacking(self, nodes: Iterable[NodeId]) -> Collection[NodeId]:
        """Those of ``nodes`` that are not known to have private networks."""

    def shared(self, state: State) -> Shared:
        """The networks that an application shares with others, if their documents are here and it may use them."""

    def guests(self, network: DeploymentId) -> Collection[SharedEndpoint]:
        """The containers here that are in that shared network, or are to be."""

    def check(self, deployment: DeploymentId, attachments: Sequence[Attachment]) -> bool:
        """Whether this host's network is set up for a container. If not, the deployment is evaluated when it is."""

    def announce(self, state: State, until_s: float) -> Sequence[Callable[[], bool]]:
        """An application has taken a container out of service: tell the members of its shared networks.

        Returns the waits for them to hear of it, which end at ``until_s``, and for this host's rules to change.
        """

    def look_soon(self) -> None:
        """A deployment may want other networks than before."""


class Secrets(Protocol):
    """The external secrets whose documents are here. It has their users evaluated when they change."""

    def values(self, origins: Mapping[str, Generation]) -> Mapping[str, Value]:
        """Of those that are here, and have come as far as these generations."""

    def guests(self, secret: DeploymentId) -> Collection[SharedEndpoint]:
        """The applications here that use it."""

    def look_soon(self) -> None:
        """A secret may have changed, or who uses it."""


@dataclass(frozen=True, slots=True)
class MissingContent:
    """Some content is not here. ``is_failing``: the attempts to get it fail. ``is_local``: another host may get it."""

    reason: str
    is_failing: bool = False
    is_local: bool = False


class ContentProvider(Protocol):
    """Brings the images that this node's promises need. It has a deployment evaluated when an answer changes."""

    def lack(self, deployment: DeploymentId, service: Service) -> MissingContent | None:
        """What is known to be missing for a container of ``service``."""

    def check(self, deployment: DeploymentId, service: Service) -> bool:
        """Whether all that it needs has just been seen here. If that is a while ago, it is looked for again."""

    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool = False) -> None:
        """Have laid down what the container mounts, and then start it. The deployment is told how that went."""

    def hand_over(self, deployment: DeploymentId) -> bool:
        """This node would leave the deployment. Returns whether enough others have its content."""

    def stay(self, deployment: DeploymentId) -> None:
        """This node does not leave it for now."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """It may need other content than before."""


class MemberNode(Protocol):
    """``pace``: how many times as long as in a LAN things take in this cluster's network."""

    node: NodeId
    boot_epoch: int
    pace: float
    settings: Settings
    rng: random.Random
    counters: Counter[str]
    clock: Clock
    cluster: Cluster
    engines: Engines
    failures: Failures
    outbox: Outbox
    events: EventLog
    advertising: Advertising
    enrolment: Enrolment
    upgrade: Upgrade
    retained_data: RetainedData

    @property
    def is_expelled(self) -> bool:
        """It is out of the cluster for ever: it keeps what it keeps, and takes on nothing."""

    @property
    def networks(self) -> PrivateNetworks: ...

    @property
    def secrets(self) -> Secrets: ...

    @property
    def supply(self) -> ContentProvider: ...

    def next_number(self) -> int:
        """A number that this process has not used yet."""

    def emit(self, effects: Sequence[Effect]) -> None: ...

    def data_are_told(self, deployment: DeploymentId) -> None:
        """The others can read in the document what ``retained_data`` says."""

    def blank_document(self) -> Document:
        """A document that says nothing yet, for this process to write."""

    def open_document(self, snapshot: bytes, epoch: int | None = None) -> Document:
        """A peer's document, of ``epoch`` if that is said; raises ``CorruptReplica`` for one that breaks a rule."""

    def bury(self, deployment: DeploymentId, instances: Sequence[str]) -> None:
        """The deployment is removed and nothing of it runs here: keep a tombstone, drop the document."""

    def part_with(self, deployment: DeploymentId) -> None:
        """This node is no member any more: drop the document."""
