"""The replies about networks."""

from typing import TypedDict


class AttachedService(TypedDict):
    application: str
    service: str
    aliases: list[str]


class NetworkReply(TypedDict):
    """``key`` lets a spec join the network. ``domains`` has the applications that use each domain."""

    name: str
    key: str
    services: list[AttachedService]
    has_proxy: bool
    domains: dict[str, list[str]]


class ClientsReply(TypedDict):
    has_clients: bool


class SearchNetworkReply(TypedDict):
    """What a node has under one name: a shared network, or an application's private network with this ``key``.

    ``containers``: those outside Gary that run in Docker's network with that name.
    """

    is_shared: bool
    key: str
    containers: list[str]
