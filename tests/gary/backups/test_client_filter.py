"""Tests the firewall rules of a load on a host that cannot apply them. Real ones are in ``tests/engines``."""

import os

import pytest

from gary.backups.client_filter import ClientFilter
from gary.core.io.backup_requests import ClosedContainer, KeepClientsOut
from gary.network.base import NetworkFailed


async def test_a_load_does_not_begin_on_a_kernel_without_the_bridge_family(tmp_path, monkeypatch):
    (nft := tmp_path / "nft").write_text(
        "#!/bin/sh\nif grep -q 'table bridge'; then echo 'Operation not supported' >&2; exit 1; fi\n"
    )
    nft.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    closed = ClosedContainer(("10.130.16.18",), ("10.130.16.17",), (), (), is_on_host=False)
    with pytest.raises(NetworkFailed, match=r"not supported.*CONFIG_NF_TABLES_BRIDGE"):
        await ClientFilter(tmp_path).apply(KeepClientsOut("shop", (closed,)))
