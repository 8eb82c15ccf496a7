"""The README's commands, from a laptop, on Debian 12. One host is bare, and two have Docker already."""

import time
from functools import partial

import pytest

from tests.engines.bank import IMAGE, POSTGRESQL
from tests.engines.namespaces import address
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_btrfs
from tests.inboxes import mail_server, webhook
from tests.installing import readme
from tests.installing.booted_hosts import CLIENT, booted_hosts
from tests.installing.debian import prepared
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, load_image

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.timeout(1200)]

MIGRATION = {
    "image": IMAGE,
    "command": ["sh", "-c", f"echo 'CREATE TABLE migrated (); SELECT 1;' | nc db {POSTGRESQL.port} | grep -x 1"],
    "deploy": {"mode": "replicated-job"},
}


@pytest.fixture
def shop(debian_12):
    require_btrfs()
    systems = [debian_12, prepared(debian_12), prepared(debian_12)]
    with booted_hosts(systems) as (hosts, client), laptop_for(hosts, client) as laptop:
        print(laptop.answering(readme.SETUP, {"Continue?": "y"}))
        load_image(hosts[0])
        yield Shop(hosts, laptop)


def test_a_database_fails_over_with_two_lines_when_its_host_loses_power_and_a_message_says_so(shop):
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    server, opener = address(CLIENT), partial(in_namespace, shop.laptop.machine.network)
    with shop.under_load(), webhook(server, opener) as hook, mail_server(server, opener) as mail:
        shop.laptop.run(f"""
            gary notify add --name hook http://{server}:{hook.port}/
            gary notify add --name mail 'mailto://{server}:{mail.port}?from=gary@example.org&to=you@example.org'
        """)
        shop.wait_for_commits()
        copied_at = time.monotonic()
        shop.wait_for_copies()
        shop.deploy({"db": DATABASE | readme.FAILOVER, "migrate": MIGRATION})
        home, lost_at = shop.home(), time.monotonic()
        home.power_off()
        assert all(at > copied_at for at in shop.lost("power loss"))
        assert shop.query("SELECT count(*) FROM pg_tables WHERE tablename = 'migrated';")[2] == ["1"]
        letters = [
            shop.home().eventually(partial(inbox.find, f"{home} is down"), "a message") for inbox in (hook, mail)
        ]
        print(f"messages after {[round(letter.at - lost_at, 1) for letter in letters]} s")
        assert all("Run: gary nodes" in letter.body for letter in letters)
