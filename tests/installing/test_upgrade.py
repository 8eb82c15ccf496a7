"""``gary setup --upgrade`` from the package of the last release, on Debian 12."""

import pytest

from gary import __version__
from tests.installing import readme
from tests.installing.old_cluster import old_shop, undisturbed, versions

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.timeout(1200)]


def test_an_upgrade_from_the_last_release_under_load_loses_no_request(debian_12):
    with old_shop(debian_12) as (shop, package):
        hosts, laptop = shop.hosts, shop.laptop
        hosts[0].run("cp --archive --link /usr/lib/gary /usr/lib/old")
        assert "add --upgrade" in laptop.run(f"{readme.SETUP} --yes", exit_code=5)

        with undisturbed(shop, "upgrade"):
            output = laptop.run(f"{readme.SETUP} --upgrade --package {package} --yes")
        assert versions(hosts) == [(__version__, __version__)] * 3
        assert [path for host in hosts for path in host.root.glob("usr/lib/gary.*")] == []
        assert "upgrade Gary on this machine" in hosts[0].run("! /usr/lib/old/bin/python -P -m gary ps")

        kept = [host.root / "var/lib/gary/gary.sqlite.before-upgrade" for host in hosts]
        assert ("gary upgrade --finish" in output, all(file.exists() for file in kept)) == (True, True)
        assert laptop.gary("upgrade --finish")["has_ended"]
        assert not any(file.exists() for file in kept)
