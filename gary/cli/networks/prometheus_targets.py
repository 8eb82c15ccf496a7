"""Convert the replicas of ``gary endpoints`` into the target groups of Prometheus's file-based service discovery."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gary.protocol.replies.status import ReplicaRow

_ANY_ADDRESS = ("", "0.0.0.0", "::")
_LOOPBACK = ("127.", "::1")


def target_groups(
    app: str, replicas: Sequence[ReplicaRow], ports: Sequence[int], network: str
) -> list[dict[str, object]]:
    """Return a group for each replica and TCP port: ``ports``, or else those that the replica declares.

    With ``network``, only addresses in that private network are used.
    """
    return [
        {
            "targets": [target],
            "labels": {
                "application": app,
                "service": replica["service"],
                "replica": replica["slot"].partition("/")[2],
                "node": replica["node_name"],
                "__meta_gary_container_port": str(port),
            },
        }
        for replica in replicas
        for port in ports or _declared(replica)
        if (target := next(_addresses(replica, port, network), ""))
    ]


def _declared(replica: ReplicaRow) -> list[int]:
    exposed = (int(port.removesuffix("/tcp")) for port in replica["exposed"] if port.endswith("/tcp"))
    return sorted({*exposed, *(port["container_port"] for port in replica["ports"] if port["protocol"] == "tcp")})


def _addresses(replica: ReplicaRow, port: int, network: str) -> Iterator[str]:
    """Yield the addresses of one container port, beginning with the one that the most clients can reach."""
    for published in () if network else replica["ports"]:
        host = replica["address"] if published["host_ip"] in _ANY_ADDRESS else published["host_ip"]
        if (published["container_port"], published["protocol"]) == (port, "tcp") and not published[
            "host_ip"
        ].startswith(_LOOPBACK):
            yield _joined(host, published["host_port"])
    if replica["host_network"] and not network:
        yield _joined(replica["address"], port)
    for attached in sorted(replica["networks"], key=lambda attached: not attached["shared"]):
        if network in ("", attached["name"]):
            yield _joined(attached["address"], port)


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host and not host.startswith("[") else f"{host}:{port}"
