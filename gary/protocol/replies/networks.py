"""The reply about a shared network."""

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
