"""The tunnel recovers from wrong clocks, although WireGuard ignores handshakes that are older than the last one."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

import pytest

from gary.network.base import Peer
from gary.network.tunnel.wireguard import Tunnel, connected, key_text

PEER = Peer(b"p" * 32, "192.0.2.2:7946", (), probe_address="241.0.0.2", is_probed=True)


def row(at_s: float) -> list[str]:
    return [key_text(PEER.key), "(none)", PEER.endpoint, "241.0.0.2/32", str(int(at_s)), "0", "0", "25"]


def test_a_peer_without_a_handshake_has_no_session_in_1970() -> None:
    assert not connected([row(0)], now_s=20.0)


@pytest.mark.parametrize(
    ("age_s", "is_silent", "is_reset"),
    [(-86_400, True, True), (200, True, True), (-86_400, False, False), (20, True, False), (None, True, False)],
)
async def test_a_silent_peer_whose_session_has_ended_is_reset(
    age_s: int | None, is_silent: bool, is_reset: bool
) -> None:
    words: list[str] = []

    async def run(*command: str, stdin: str = "") -> str:
        words.extend(command)
        return "device\n" + "\t".join(row(0 if age_s is None else time.time() - age_s))

    fake: Any = SimpleNamespace(namespace="test", key=b"k" * 32, port=7946, run=run)
    await Tunnel(fake, fake).set_peers([PEER], "241.0.0.3", {PEER.probe_address} if is_silent else set())
    assert ("remove" in words) == is_reset
