"""A minimal agent that only manages its host's network. It reads one request per line and prints each result.

A ``Wanted`` is applied. None returns the obstacles to having a network, and ``Taken`` the IP ranges in use. A pair is
the name of another method, and its argument. A list of IO requests goes through the daemon's ``IoHandlers`` at once.
``"keep_repaired"`` starts that method in the background.
"""

from __future__ import annotations

import asyncio
import pickle
import sys
from pathlib import Path
from typing import Any

from gary.network.base import NetworkFailed, NetworkSettings, Taken
from gary.network.linux import LinuxNetwork


def encoded(value: Any) -> str:
    return pickle.dumps(value).hex()


def io_handler(settings: NetworkSettings, network: LinuxNetwork) -> Any:
    """Return a handler without a transport or an engine. The import is slow, and few tests need it."""
    from gary.daemon.networks.private_networks import HostNetworks
    from tests.gary.daemon.handlers import handlers_with

    return handlers_with(networks=HostNetworks(Path("/run", settings.namespace), {}, network))


async def error_of(handler, request) -> str:
    # Released versions, which run the rest of this file too, have these elsewhere.
    from gary.core.io.fence_requests import ChangeFences, FenceRequest
    from gary.core.io.io_requests import IoFailure

    answer = await handler.answer(ChangeFences((request,)) if isinstance(request, FenceRequest) else request)
    return answer.reason if isinstance(answer, IoFailure) else "".join(answer or ())


async def main(settings: NetworkSettings) -> None:
    network, handler, tasks = LinuxNetwork(settings), None, []
    reader = asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        wanted, result = pickle.loads(bytes.fromhex(line.decode())), ""
        try:
            if wanted is Taken:
                result = await network.taken()
            elif wanted == "keep_repaired":
                tasks.append(asyncio.create_task(network.keep_repaired(lambda error: None)))
            elif isinstance(wanted, tuple):
                result = await getattr(network, wanted[0])(wanted[1])
            elif isinstance(wanted, list):
                handler = handler or io_handler(settings, network)
                result = await asyncio.gather(*(error_of(handler, request) for request in wanted))
            elif wanted is None:
                result = "; ".join(await network.obstacles())
            else:
                await network.apply(wanted)
        except NetworkFailed as failure:
            result = str(failure)
        print(encoded((result, dict(network.questions))), flush=True)
    await network.close()


if __name__ == "__main__":
    asyncio.run(main(pickle.loads(bytes.fromhex(sys.argv[1]))))
