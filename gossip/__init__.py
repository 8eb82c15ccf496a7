"""Cluster membership by gossip (SWIM): failure detection, node metadata, and messages between nodes.

``Swim`` implements the protocol without IO: its methods take inputs and return effects for the caller to perform.
``gossip.transport`` defines the network interface that it needs. ``gossip.nng`` and ``gossip.memory`` implement that
interface, and ``gossip.testing`` has the contract tests for other implementations.
"""

from gossip.errors import (
    AdvertisementTooLarge,
    BadFrame,
    GossipError,
    InvalidConfig,
    NewsTooLarge,
    TransportError,
    UnknownTransport,
)
from gossip.membership.config import PROFILES, SwimConfig
from gossip.membership.directory import Advertisement, Directory, Publication
from gossip.membership.effects import (
    AdvertisementChanged,
    CancelTimer,
    Deliver,
    Effect,
    EpochRaised,
    Forgotten,
    Heard,
    IdentityConflict,
    Joined,
    JoinFailed,
    JoinFailure,
    MarkDiffers,
    MemberChanged,
    Send,
    SetTimer,
    Timer,
    TimerKind,
)
from gossip.membership.layered_dict import Layered
from gossip.membership.member import Claim, Incarnation, Member, Status
from gossip.membership.messages import VERSIONS, VersionRange
from gossip.membership.roll import Roll
from gossip.membership.round_trips import RoundTrip
from gossip.membership.suspicion import Evidence
from gossip.membership.swim import Swim
from gossip.transport import Lane, Peer, Receiver, Transport, TransportConfig, TransportFactory, load_transport

__all__ = [
    "PROFILES",
    "VERSIONS",
    "Advertisement",
    "AdvertisementChanged",
    "AdvertisementTooLarge",
    "BadFrame",
    "CancelTimer",
    "Claim",
    "Deliver",
    "Directory",
    "Effect",
    "EpochRaised",
    "Evidence",
    "Forgotten",
    "GossipError",
    "Heard",
    "IdentityConflict",
    "Incarnation",
    "InvalidConfig",
    "JoinFailed",
    "JoinFailure",
    "Joined",
    "Lane",
    "Layered",
    "MarkDiffers",
    "Member",
    "MemberChanged",
    "NewsTooLarge",
    "Peer",
    "Publication",
    "Receiver",
    "Roll",
    "RoundTrip",
    "Send",
    "SetTimer",
    "Status",
    "Swim",
    "SwimConfig",
    "Timer",
    "TimerKind",
    "Transport",
    "TransportConfig",
    "TransportError",
    "TransportFactory",
    "UnknownTransport",
    "VersionRange",
    "load_transport",
]
