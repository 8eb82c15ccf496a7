"""After a removal, neither an agent nor a module can reach what the application's file said."""

from __future__ import annotations

import gc
import sys
from collections import deque
from types import ModuleType

import pytest

from gary.core.events import EventLog
from gary.core.messaging.rpc import RequestServer
from gary.spec import DEFAULT_NETWORK, Alias, Network, Order, Service, Spec, Update
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, deployed, is_whole

pytestmark = pytest.mark.long

MARK = "zq7"
PASSWORD = f"{MARK}-password"
_PRODUCT = ("gary", "crdt", "gossip")
_AROUND = ("tests", "simulations", "_pytest")


def paths_to(mark, agents, skipped=()):
    """Return how each text with ``mark`` is reached from the agents, or from the product's modules."""
    roots = [*agents, *(vars(module) for name, module in sys.modules.items() if name.startswith(_PRODUCT))]
    parents, todo, found = dict.fromkeys(map(id, roots)), deque(roots), []
    while todo:
        item = todo.popleft()
        if isinstance(item, str | bytes) and (mark if isinstance(item, str) else mark.encode()) in item:
            path = [repr(item)[:80]]
            while (item := parents[id(item)]) is not None:
                path.append(getattr(item, "__qualname__", type(item).__name__))
            found.append(" <- ".join(path))
            continue
        for part in (*gc.get_referents(item), *(item if type(item) is dict else ())):  # The first omits string keys.
            if id(part) not in parents and not _is_outside(part) and not isinstance(part, skipped):
                parents[id(part)] = item
                todo.append(part)
    return found


def _is_outside(item):
    if isinstance(item, ModuleType) or (type(item) is dict and "__builtins__" in item):
        return True
    return str(type(item).__module__).startswith(_AROUND)


def test_nothing_of_a_removed_application_stays_reachable():
    cluster = cluster_of(5, 1, has_private_networks=True)
    first, agents, name = cluster.hosts[0], [host.agent for host in cluster.hosts], f"shop{MARK}"
    cluster.deploy(first, Spec("edge", (), networks=(Network(DEFAULT_NETWORK),)))
    for release, host in enumerate(cluster.hosts[::2]):
        web = Service(
            f"web{MARK}",
            image="img",
            replicas=2,
            command=("serve", f"--token={PASSWORD}"),
            environment=(("DATABASE_URL", f"postgres://shop:{PASSWORD}{release}@db{MARK}:5432/shop"),),
            labels=(("note", PASSWORD),),
            networks=("proxy",),
            aliases=(Alias(f"www{MARK}"),),
            update=Update(Order.START_FIRST),
        )
        spec = Spec(name, (web,), networks=(Network("proxy", external_name="edge"),))
        deployed(cluster, host, spec)
        assert cluster.run_until(lambda: is_whole(cluster, first, name), 60.0, 1.0)
    assert run_gary(cluster, first, "doctor")[1]
    assert paths_to(PASSWORD, agents)
    # The members of a shared network know the names in it, until they compact its document or it is removed.
    # The latest events and replies have names too, until newer ones replace them.
    for removed, mark, skipped in ((name, PASSWORD, ()), ("edge", MARK, (EventLog, RequestServer))):
        assert cluster.command(first, "remove", {"app": removed}).error is None
        cluster.run(60.0)
        gc.collect()
        assert not (paths := paths_to(mark, agents, skipped)), "\n".join(paths)
