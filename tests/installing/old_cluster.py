"""Booted hosts with the package of the last release, and an application whose clients notice any outage."""

import contextlib
import http.client
import shutil
from concurrent.futures import ThreadPoolExecutor

from gary.network.cluster_socket.supervisor import SOCKET_NAME
from tests.engines.bank import IMAGE
from tests.engines.clients import Failure, asking, web_page
from tests.engines.engines import request
from tests.engines.hosts import in_parallel
from tests.engines.namespaces import address
from tests.engines.releases import PREVIOUS
from tests.engines.requirement import require_btrfs
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, prepared, released_package
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, load_image

_BUSYBOX = {"image": IMAGE, "stop_signal": "SIGKILL"}
_ASK_BY_NAME = "while sleep 0.2; do timeout 3 wget -qO- http://web/ || echo failed; done"
SERVICES = {
    "db": DATABASE | readme.FAILOVER,
    "web": _BUSYBOX
    | {
        "command": ["sh", "-c", "mkdir /www; echo shop > /www/index.html; exec httpd -f -h /www"],
        "ports": [{"target": 80, "published": 8080, "mode": "ingress"}],
        "deploy": {"replicas": 2},
    },
    "visitor": _BUSYBOX
    | {
        "command": ["sh", "-c", _ASK_BY_NAME],
        "deploy": {"mode": "global"},
        "x-gary": {"docker_socket": "cluster"},
    },
}
"""One host has no ``web``, so its ``visitor`` and its ingress port need the tunnel."""


@contextlib.contextmanager
def old_shop(system):
    """Yield a shop on three hosts with the last release, and this checkout's package, which is built meanwhile."""
    require_btrfs()
    old = released_package(PREVIOUS, system)
    with ThreadPoolExecutor() as pool:
        package = pool.submit(cached_package, system)
        with booted_hosts([prepared(system)] * 3) as (hosts, client), laptop_for(hosts, client) as laptop:
            first, *others = hosts
            for host in hosts:
                shutil.copy(old, host.root / "root")
            in_parallel(lambda host: host.run(f"dpkg --install {old.name}"), hosts)
            load_image(first)
            in_parallel(lambda host: host.until("gary nodes"), hosts)
            for host in others:
                host.run(f"echo {first.gary('invite')['token']} | gary join --token-file -")
            shop = Shop(hosts, laptop)
            shop.deploy(SERVICES, source=first)
            shop.wait_for_copies()
            yield shop, package.result()


def versions(hosts):
    """Return the version of each host's agent, and of its package."""
    return [(host.ask("/v1/version")["version"], host.run("dpkg-query -Wf '${Version}' gary")) for host in hosts]


@contextlib.contextmanager
def undisturbed(shop, step):
    """Check that no container restarts or moves, that no row is lost, and that no other request fails."""
    hosts, machine = shop.hosts, shop.laptop.machine
    containers, visited = _containers(hosts), [len(_visits(host)) for host in hosts]
    shop.commits.clear()
    with shop.under_load(), contextlib.ExitStack() as stack:
        asks = {f"page of {host}": web_page(address(host.number), 8080, b"shop\n") for host in hosts}
        asks["cluster socket"] = _listing(hosts[-1])
        clients = [stack.enter_context(asking(machine, name, ask)) for name, ask in asks.items()]
        shop.wait_for_commits()
        yield
        assert shop.lost(step) == []
    visits = [_visits(host)[count:] for host, count in zip(hosts, visited, strict=True)]
    print(f"{[client.answered for client in clients]} requests from outside, {list(map(len, visits))} by name")
    failures = [failure for client in clients for failure in client.failures]
    assert not failures, failures
    assert [set(lines) for lines in visits] == [{"shop"}] * len(hosts)
    assert _containers(hosts) == containers


def _containers(hosts):
    script = "docker ps -aq | sort | xargs docker inspect --format '{{.Name}} {{.Id}} {{.State.StartedAt}}'"
    return in_parallel(lambda host: host.run(script), hosts)


def _visits(host):
    return host.run("docker logs $(docker ps -q --filter name=visitor) 2>&1").splitlines()


def _listing(host):
    """The server of 0.18 drops the request that it is answering when it is replaced. So one request may be repeated."""
    (socket,) = host.live_root.glob(f"var/lib/gary/sockets/*/{SOCKET_NAME}")
    has_repeated = False

    def ask():
        nonlocal has_repeated
        try:
            status, body = request(socket, "GET", "/containers/json")
        except (ConnectionResetError, BrokenPipeError, http.client.IncompleteRead) as error:
            if has_repeated:
                raise
            has_repeated = True
            print(f"the cluster socket dropped a request: {error!r}")
            status, body = request(socket, "GET", "/containers/json")
        if status != http.client.OK or b"web" not in body:
            raise Failure(f"{status} {body!r}")

    return ask
