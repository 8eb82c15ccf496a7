import asyncio
import os

from gary.daemon.networks.network_requirements import wait_until_installed


class Network:
    def __init__(self):
        self.missing = []
        self.checks = 0

    async def obstacles(self):
        self.checks += 1
        return self.missing


async def test_the_network_is_checked_only_after_an_installation_and_until_nothing_is_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:{tmp_path / 'absent'}")
    network = Network()
    waiting = asyncio.create_task(wait_until_installed(network, poll_s=0))

    async def after_some_polls():
        for _ in range(5):
            await asyncio.sleep(0)
        return network.checks, waiting.done()

    assert await after_some_polls() == (0, False)
    network.missing = ["wg is not installed"]
    os.utime(tmp_path, (1, 1))
    assert await after_some_polls() == (1, False)
    network.missing = []
    os.utime(tmp_path, (2, 2))
    assert await after_some_polls() == (2, True)
