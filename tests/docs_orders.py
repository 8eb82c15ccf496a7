"""The second part of the tour: runs ``docs/orders`` on three real Docker engines, and kills the database's host."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from tests.engines.hosts import cluster
from tests.engines.orders import PATIENCE_S, Orders
from tests.engines.releases import PRESENT

PROGRESS = re.compile(r"(?:^\w+/\d+ (?:starting|running|healthy|completed) on .*\n)+", re.MULTILINE)


def scenes() -> Iterator[str]:
    with cluster(3) as hosts, hosts.own_directories() as directory:
        orders = Orders(hosts, directory)
        yield PROGRESS.sub("…\n", _gary(orders, "deploy", str(orders.file)))
        yield _curl(orders, "PUT", "/orders/tea", "ordered")
        home = orders.host_of("db/1")
        home.power_off()
        orders.settle(held="db/1")
        yield f"# {home}, which has the database, loses its power"
        yield _gary(orders, "status", "orders")
        yield _curl(orders, "GET", "/visits", "visit")
        yield _curl(orders, "GET", "/orders", "the database is unreachable")
        orders.bring_back(home)
        yield f"# {home} is back"
        yield _curl(orders, "GET", "/orders", "tea")


def _gary(orders: Orders, *words: str) -> str:
    host = orders.live[0]
    command = shlex.join(["env", f"GARY_SOCKET={host.agent.directory / 'agent.sock'}", *PRESENT.command(*words)])
    output = host.machine.run(["sh", "-c", f"PYTHONUNBUFFERED=1 {command} 2>&1"], timeout_s=PATIENCE_S)
    text = f"{host}$ gary {' '.join(words)}\n{output}".replace(f"{orders.file.parent}/", "")
    return re.sub(r" +$", "", text, flags=re.MULTILINE).rstrip()


def _curl(orders: Orders, method: str, path: str, beginning: str) -> str:
    option = "" if method == "GET" else f"-X {method} "
    return f"{orders.live[0]}$ curl {option}{orders.url(path)}\n{orders.answer(method, path, beginning)}"
