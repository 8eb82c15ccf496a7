"""The replies with which a client finds the nodes of a deployment, and reaches them through the local agent."""

from typing import Any, NotRequired, TypedDict


class Holder(TypedDict):
    """A live node, with the public key and the boot epoch that are needed to encrypt a command for it."""

    node: str
    key: str
    epoch: int
    name: str
    reads: int


class Location(TypedDict):
    """The nodes that advertise a deployment. These are also the details of the error ``elsewhere``.

    ``removed`` is true if the replying node knows that the deployment was removed. The holders may not know it yet.
    """

    deployment: str
    holders: list[Holder]
    removed: NotRequired[bool]


class HelloReply(TypedDict):
    name: str
    watchword: bytes
    drill_of: NotRequired[str]


HoldersReply = dict[str, Any]
RelayReply = dict[str, Any]
RelayItem = dict[str, Any]
SignedCommandReply = dict[str, Any]
SignedCommandItem = dict[str, Any]
