"""Debian sid with sudo-rs and Rust's coreutils, which stands in for a recent Ubuntu."""

import pytest

from tests.engines.hosts import in_parallel
from tests.engines.requirement import require_btrfs, require_debian
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import MORE_PACKAGES, cached_system, prepared
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, leftovers, load_image

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

LIKE_UBUNTU = f"""
apt-get install --yes --no-install-recommends {MORE_PACKAGES["sid"]}
ln -sf sudo-rs /usr/bin/sudo
for program in /usr/lib/cargo/bin/coreutils/*; do
    [ ! -e /usr/bin/${{program##*/}} ] || /usr/lib/cargo/bin/coreutils/ln -sf $program /usr/bin/
done
useradd --create-home admin; cp -r .ssh /home/admin; chown -R admin /home/admin
echo admin:secret | chpasswd; echo 'admin ALL=(ALL) ALL' >> /etc/sudoers
sudo --version 2>&1 | grep sudo-rs; stat --version | grep uutils
"""


def test_hosts_are_set_up_with_sudo_and_fail_over_and_are_uninstalled():
    require_debian()
    require_btrfs()
    system = cached_system("sid")
    with (
        booted_hosts([system, prepared(system), prepared(system)]) as (hosts, client),
        laptop_for(hosts, client) as laptop,
    ):
        in_parallel(lambda host: host.run(LIKE_UBUNTU), hosts)
        answers = {"for admin on node-1": "secret", "Continue?": "y"}
        print(laptop.answering(readme.SETUP.replace("root@node-1", "admin@node-1"), answers))
        assert [host.gary("doctor")["verdict"] for host in hosts] == ["ok"] * 3

        load_image(hosts[0])
        shop = Shop(hosts, laptop)
        shop.deploy({"db": DATABASE | readme.FAILOVER})
        home = shop.query("INSERT INTO orders VALUES (1);")[0]
        shop.wait_for_copies()
        home.power_off()
        assert shop.rows() == {1}
        home.power_on()

        home.until("test $(gary nodes | grep -cw alive) = 3")
        laptop.answering("gary uninstall", answers)
        assert [leftovers(host) for host in hosts] == ["", "", ""]
