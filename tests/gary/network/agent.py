"""A minimal agent that only manages its host's network. It reads one request per line and prints each result.

A ``Wanted`` is applied. None returns the obstacles to having a network, and ``Taken`` the IP ranges in use. A pair is
the name of another method, and its argument.
"""

from __future__ import annotations

import asyncio
import pickle
import sys
from typing import Any

from gary.network.base import NetworkFailed, NetworkSettings, Taken
from gary.network.linux import LinuxNetwork


def encoded(value: Any) -> str:
    return pickle.dumps(value).hex()


async def main(settings: NetworkSettings) -> None:
    network = LinuxNetwork(settings)
    reader = asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        wanted, result = pickle.loads(bytes.fromhex(line.decode())), ""
        try:
            if wanted is Taken:
                result = await network.taken()
            elif isinstance(wanted, tuple):
                result = await getattr(network, wanted[0])(wanted[1])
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
