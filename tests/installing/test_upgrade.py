"""``gary setup --upgrade`` from the package of the last release, on Debian 12."""

import contextlib
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from gary import __version__
from tests.engines.bank import IMAGE
from tests.engines.clients import asking, web_page
from tests.engines.hosts import in_parallel
from tests.engines.namespaces import address
from tests.engines.releases import PREVIOUS
from tests.engines.requirement import require_btrfs
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, prepared, released_package
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, load_image

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.timeout(1200)]


@pytest.fixture
def cluster(debian_12):
    """Yield hosts with the last release, a laptop, and this checkout's package, which is built meanwhile."""
    require_btrfs()
    old = released_package(PREVIOUS, debian_12)
    with ThreadPoolExecutor() as pool:
        package = pool.submit(cached_package, debian_12)
        with booted_hosts([prepared(debian_12)] * 3) as (hosts, client), laptop_for(hosts, client) as laptop:
            first, *others = hosts
            for host in hosts:
                shutil.copy(old, host.root / "old.deb")
            in_parallel(lambda host: host.run("dpkg --install /old.deb"), hosts)
            load_image(first)
            in_parallel(lambda host: host.until("gary nodes"), hosts)
            for host in others:
                host.run(f"echo {first.gary('invite')['token']} | gary join --token-file -")
            yield hosts, laptop, package.result()


def test_an_upgrade_from_the_last_release_under_load_loses_no_request(cluster):
    hosts, laptop, package = cluster
    first = hosts[0]
    shop = Shop(hosts, laptop)
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", "mkdir /www; echo shop > /www/index.html; exec httpd -f -h /www"],
        "stop_signal": "SIGKILL",
        "ports": [{"target": 80, "published": 8080, "mode": "ingress"}],
        "deploy": {"replicas": 2},
    }
    notes = {"image": IMAGE, "command": ["sleep", "100000"], "stop_signal": "SIGKILL"}
    notes["volumes"] = ["/usr/local/notes:/notes"]
    shop.deploy({"db": DATABASE | readme.FAILOVER, "web": web, "notes": notes}, source=first)
    shop.wait_for_copies()
    assert "add --upgrade" in laptop.run(f"{readme.SETUP} --yes", exit_code=5)

    with shop.under_load(), contextlib.ExitStack() as stack:
        pages = (web_page(address(host.number), 8080, b"shop\n") for host in hosts)
        clients = [stack.enter_context(asking(laptop.machine, "page", page)) for page in pages]
        shop.wait_for_commits()
        output = laptop.run(f"{readme.SETUP} --upgrade --package {package} --yes")
        assert re.findall(r"^  shop\d*/(.*)", output, re.MULTILINE) == ["notes: /usr/local/notes"], output
        assert {node["version"] for node in laptop.gary("upgrade --finish")["nodes"]} == {__version__}
        assert shop.lost(f"upgrade from {PREVIOUS}") == []
    ids = [id for id, _, _ in shop.commits]
    assert ids == list(range(1, len(ids) + 1)), "no insert has failed"
    assert [client.failures for client in clients] == [[], [], []]
    print(f"{sum(client.answered for client in clients)} pages")
    assert len({run for _, _, run in shop.commits}) == 1
