"""The replies with which a client finds the nodes of a deployment, and reaches them through the local agent."""

from typing import NotRequired, TypedDict, final


class Holder(TypedDict):
    """A live node, with the public key and the boot epoch that are needed to encrypt a command for it."""

    node: str
    key: str
    epoch: int
    name: str


class Location(TypedDict):
    """The nodes that advertise a deployment. These are also the details of the error ``elsewhere``.

    ``removed`` is true if the replying node knows that the deployment was removed. The holders may not know it yet.
    """

    deployment: str
    holders: list[Holder]
    removed: NotRequired[bool]


class StoppingService(TypedDict):
    """``waits_for``: the dependent services that stop first."""

    service: str
    waits_for: list[str]


class HoldersReply(Location):
    """``removal`` has the services that still have containers, if the deployment is ``here`` and removed."""

    here: bool
    removal: NotRequired[list[StoppingService]]


class HelloReply(TypedDict):
    name: str
    watchword: bytes
    drill_of: NotRequired[str]


@final
class RelayReply(TypedDict):
    """An encrypted item in base64."""

    sealed: str


@final
class SignedCommandReply(TypedDict):
    sealed: bytes
