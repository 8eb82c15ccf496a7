"""Asking simulated couriers, as an agent would."""

from __future__ import annotations

from typing import Any

from gary.core.content.io_requests import IssueTicket
from gary.core.io_requests import IoRequest
from gary.transfer.base import Content, Source
from simulations.cluster import Cluster
from simulations.host import Host


def answer(cluster: Cluster, host: Host, question: IoRequest[Any]) -> Any:
    told: list[object] = []
    cluster.transfer_service.ask(host, question, told.append)
    assert cluster.run_until(lambda: bool(told), 60.0)
    return told[0]


def source_of(cluster: Cluster, host: Host, deployment: str, content: Content) -> Source:
    ticket = answer(cluster, host, IssueTicket(deployment, (content,)))
    return Source(host.name, host.address.rpartition(":")[0], ticket)
