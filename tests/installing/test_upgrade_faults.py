"""An upgrade to a new format that is refused, done by hand, taken back, and interrupted."""

import re
import shutil
import time

import pytest

from gary import __version__
from tests.engines.hosts import in_parallel
from tests.engines.releases import PREVIOUS, REPOSITORY
from tests.installing import readme
from tests.installing.old_cluster import old_shop, undisturbed, versions

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.upgrade, pytest.mark.timeout(1200)]

OLD, NEW = [(PREVIOUS, PREVIOUS)] * 3, [(__version__, __version__)] * 3
PAST_ALL_FAILOVERS_S = 35.0
KEPT = "var/lib/gary/gary.sqlite.before-upgrade"


@pytest.fixture(scope="module")
def scene(debian_12):
    with old_shop(debian_12) as (shop, package):
        for host in shop.hosts:
            shutil.copy(package, host.root / "root")
        yield shop, f"{readme.SETUP} --upgrade --package {package} --yes"


def follow_the_manual(shop, heading):
    """Run the commands under ``heading`` on the laptop. They take node-1 for the database's home."""
    text = (REPOSITORY / "docs/operating/upgrading.md").read_text().split(f"\n### {heading}\n")[1].split("\n#")[0]
    home = shop.home().name
    swapped = {"node-1": home, home: "node-1"}
    for command in re.findall(r"(?m)^\$ (.*)", text):
        shop.laptop.run(re.sub(r"node-\d", lambda name: swapped.get(name[0], name[0]), command))
    in_parallel(lambda host: host.until("gary ps | grep -w whole"), shop.hosts)
    shop.wait_for_copies()


def test_nothing_changes_without_one_of_the_hosts_or_if_one_trial_fails(scene):
    shop, setup = scene
    last = shop.hosts[-1]
    refusal = shop.laptop.run(f"{setup.replace(f' root@{last}', '')} --force", exit_code=5)
    assert f"without {last}" in refusal

    last.run("touch /var/lib/gary/upgrade-trial")  # The copy needs this name for its directory.
    failure = shop.laptop.run(setup, exit_code=1)
    assert (f"copy of the state on {last}" in failure, "nothing was changed" in failure) == (True, True), failure
    assert versions(shop.hosts) == OLD
    last.run("rm /var/lib/gary/upgrade-trial")


def test_the_manuals_steps_upgrade_a_cluster_and_take_it_back_with_all_writes(scene):
    shop, _ = scene
    with undisturbed(shop, "by hand"):
        follow_the_manual(shop, "By hand")
    assert versions(shop.hosts) == NEW
    with undisturbed(shop, "the way back"):
        follow_the_manual(shop, "The way back")
    assert versions(shop.hosts) == OLD


def test_a_run_continues_after_the_installation_and_the_hosts_finish_a_restart_without_it(scene):
    shop, setup = scene
    hosts, home = shop.hosts, shop.home()
    with undisturbed(shop, "interrupted"):
        for _ in range(2):
            hosts[0].run(f"apt-get install --yes --reinstall ./gary_{__version__}_*.deb")
        assert versions(hosts) == [(PREVIOUS, __version__), *OLD[1:]]

        # The laptop dies when the home's agent gets its signal, before it has told the other hosts to restart.
        signalled = "(journalctl --unit gary --follow --lines 0 2>&1 &) | grep -q Stopping"
        shop.laptop.run(f"{setup} > log 2>&1 & ssh root@{home} '{signalled}'; kill -KILL $!")
        time.sleep(PAST_ALL_FAILOVERS_S)
        assert versions(hosts) == NEW
        shop.laptop.run(setup)


def test_a_new_home_has_the_writes_and_an_uninstallation_leaves_no_old_state(scene):
    shop, _ = scene
    shop.wait_for_copies()
    rows, home = shop.rows(), shop.home()
    home.power_off()
    assert shop.rows() == rows
    assert "gary expel" in shop.laptop.run("gary setup --upgrade --yes", exit_code=3)
    first, second = (host for host in shop.hosts if host is not home)
    first.run(f"gary expel {home} --yes")
    second.until("gary nodes | grep expelled")
    assert "no longer in the cluster" in shop.laptop.run("gary setup --upgrade --dry-run")

    assert (first.root / KEPT).exists()
    shop.laptop.run(f"gary uninstall root@{first} root@{second} --yes")
    assert not (first.root / KEPT).exists()
