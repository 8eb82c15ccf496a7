"""Helpers that send IO requests to simulated transfer workers, as an agent does."""

from __future__ import annotations

from typing import Any

from gary.core.images.io_requests import IssueTicket
from gary.core.io.base import IoRequest
from gary.transfer.base import Content, Source
from simulations.cluster import Cluster
from simulations.host import Host


def answer(cluster: Cluster, host: Host, request: IoRequest[Any]) -> Any:
    results: list[object] = []
    cluster.transfer_service.ask(host, request, results.append)
    assert cluster.run_until(lambda: bool(results), 60.0)
    return results[0]


def source_of(cluster: Cluster, host: Host, deployment: str, content: Content) -> Source:
    ticket = answer(cluster, host, IssueTicket(deployment, (content,)))
    return Source(host.name, host.address.rpartition(":")[0], ticket)
