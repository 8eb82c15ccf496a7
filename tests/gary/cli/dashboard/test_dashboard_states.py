"""The dashboard on a simulated cluster with failing, stopped, replicated and lost applications."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace

import pytest

from gary.cli.dashboard.application import application_page
from gary.cli.dashboard.feeds import Agents
from gary.cli.dashboard.losses import loss_page
from gary.cli.dashboard.overview import overview_page
from gary.cli.dashboard.server import serving
from gary.compose import load
from gary.core.access.trust.keys import KeyPair
from gary.runtime.memory import Behaviour
from gary.spec import Partition
from tests.browser import chromium
from tests.gary.cli.dashboard.simulated import SimulatedClient, commands_of, page_data, text_of
from tests.simulations.backups.test_backups import DB, WEB, Site, on, shop
from tests.simulations.replicated import OFTEN
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, cluster_of, is_whole, settled, soak

pytestmark = pytest.mark.long

REPLICATED = shop(replace(DB, partition=Partition.FAILOVER, replicate=OFTEN), replace(WEB, replicas=2))


def compose(name, services):
    return load(None, {}, text=f"{{name: {name}, services: {{{services}}}, volumes: {{data: }}}}")


def page(cluster, name="shop", **options):
    return application_page(page_data(cluster, **options), name, "")


def run(cluster, line):
    """Return the exit code of an offered command. Of a shell, the simulator has only the ticket."""
    host, words = cluster.live()[0], [word for word in shlex.split(line)[1:] if word != "-f"]
    if words[0] == "exec":
        name, service = words[1].split("/")
        return bool(cluster.command(host, "container_ticket", {"app": name, "slot": service, "kind": "exec"}).error)
    return run_gary(cluster, host, *words)[0]


def run_all(cluster, name="shop"):
    """Run each kind of command while the page offers it, those that stop the application last. Return them."""
    done = {}
    while new := [line for line in commands_of(page(cluster, name)) if line.rstrip("0123456789") not in done]:
        line = min(new, key=lambda line: "stop" in line)
        assert run(cluster, line) == 0, line
        done[line.rstrip("0123456789")] = line.replace(f" {name}", "", 1).removeprefix("gary ")
        cluster.run(6.0)
    return sorted(done.values())


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        (
            "db: {image: db, volumes: ['data:/data']}, web: {image: web, deploy: {replicas: 2}}",
            ["exec/web -it -- sh", "logs -f", "restart", "scale web=2", "start", "stop"],
        ),
        soak(
            "probe: {image: probe, deploy: {mode: global}}",
            ["exec/probe -it -- sh", "logs -f", "restart", "start", "stop"],
        ),
    ],
)
def test_each_offered_command_succeeds(services, expected):
    cluster = settled(cluster_of(2, 1), compose("shop", services))
    assert [each for each in run_all(cluster) if not each.startswith("rollback")] == expected


@pytest.mark.soak
def test_each_command_for_replicated_data_and_its_hosts_succeeds():
    site = Site(REPLICATED, has_private_networks=True)
    cluster = settled(site.cluster, replace(REPLICATED, services=(REPLICATED.services[0], replace(WEB, image="new"))))
    cluster.run(15.0)
    assert {"backup", "backups", "drill", "drill --backup", "rollback"} <= set(run_all(cluster))
    home = site.host("db/1").name
    lines = commands_of(loss_page(page_data(cluster), "node", home))
    assert f"gary drain {home} --move-data" in lines
    assert [run(cluster, line) for line in lines] == [0] * len(lines)
    assert f"gary undrain {home}" in (lines := commands_of(overview_page(page_data(cluster))))
    assert [run(cluster, line) for line in lines] == [0] * len(lines)


@pytest.mark.soak
def test_no_command_for_a_failing_application_is_refused():
    cluster = mixed_cluster()
    for name in ("api", "reports"):
        lines = commands_of(page(cluster, name))
        assert f"gary restart {name}" in lines
        changes = [f"{line} --detach" for line in lines if line.split()[1] not in ("logs", "status")]
        lines = [*(line for line in lines if "logs" in line), *changes]
        assert [run(cluster, line) for line in lines] == [0] * len(lines)


@pytest.mark.soak
def test_data_on_a_lost_host_is_offered_a_promotion_but_no_backup_or_shell():
    site = Site(shop(replace(DB, replicate=OFTEN)), has_private_networks=True)
    site.cluster.run(15.0)
    site.cluster.kill(site.host("db/1"))
    site.cluster.run(40.0)
    lines = dict.fromkeys(commands_of(page(site.cluster)))  # The problem and the table of data both have the promotion.
    assert [line.split()[1] for line in lines] == ["promote", "drill", "stop"]
    assert [run(site.cluster, line + " --yes" * ("promote" in line)) for line in lines] == [0] * len(lines)


def test_a_host_that_a_restarted_agent_has_not_seen_is_down():
    cluster = cluster_of(2, 1)
    cluster.kill(cluster.hosts[1])
    cluster.restart(cluster.hosts[0])
    cluster.run(20.0)
    assert "1 of 2 hosts working ✕ 1 down" in text_of(overview_page(page_data(cluster)))


def test_a_stopped_application_is_not_whole_and_cannot_lose_its_replicas():
    cluster = settled(cluster_of(1, 1), app(2))
    assert run(cluster, "gary stop shop") == 0
    assert text_of(page(cluster)).startswith("○ stopped")
    assert [line.split()[1] for line in commands_of(page(cluster))] == ["rollback", "logs", "start"]
    assert "1 stopped" in text_of(overview_page(page_data(cluster)))
    assert commands_of(loss_page(page_data(cluster), "node", "n0")) == ["gary what-if n0"], "nothing can be drained"


def test_a_service_with_its_own_data_is_not_offered_a_scale():
    cluster = settled(cluster_of(1, 1), compose("shop", "db: {image: db, volumes: ['data:/data']}, web: {image: web}"))
    offered = " ".join(commands_of(application_page(page_data(cluster), "shop", "db")))
    assert ("exec shop/db" in offered, "scale" in offered) == (True, False)


def test_a_key_is_offered_only_what_its_role_allows():
    cluster, key = settled(cluster_of(1, 1), app(1)), KeyPair(b"v" * 32)
    (host,) = cluster.hosts
    credential = cluster.operator(host, key).credential("shop")
    cluster.answer(host, "grant_role", {"app": "shop", "operator": credential, "role": "view"})
    assert commands_of(page(cluster, key=key, key_socket=True)) == ["gary logs shop -f"]
    assert commands_of(overview_page(page_data(cluster, key=key, key_socket=True))) == []


def test_failing_backups_are_not_fine():
    site = Site(shop(DB), hosts=1)
    site.backup()
    site.repository.error = "access denied"
    assert site.cluster.command(site.member, "backup", {"app": "shop"}, 120.0).error
    assert site.cluster.run_until(lambda: is_whole(site.cluster, site.member), 30.0)
    assert "0 of 1 applications fine ◆ 1 with problems" in text_of(overview_page(page_data(site.cluster)))
    assert text_of(page(site.cluster)).startswith("◆ whole, but needs attention")


def test_an_open_page_stops_saying_healthy_when_the_only_host_dies():
    cluster = cluster_of(2, 1)
    settled(cluster, app(1, resilience=1, constraints=on(DB, "n1").constraints), cluster.hosts[1])
    data = page_data(cluster)
    assert "healthy" in text_of(application_page(data, "shop", ""))
    cluster.kill(cluster.hosts[1])
    cluster.run(20.0)
    shown = text_of(application_page(data, "shop", ""))
    assert (shown.startswith("✕ unreachable"), "healthy" in shown) == (True, False)
    assert "all fine" not in text_of(overview_page(page_data(cluster)))


def losses(cluster):
    """Return the sentences of the timeline, oldest first."""
    (timeline,) = (node for node in page(cluster) if node and node.attributes.get("data-key") == "Timeline")
    (outages,) = (node for node in timeline.children if node and node.attributes.get("class") == "outages")
    return [text_of([item]) for item in reversed(outages.children[1].children)]


@pytest.mark.parametrize("fault", ["kill", "cut"])
def test_a_second_failover_leaves_the_first_in_the_timeline(fault):
    cluster = settled(cluster_of(3, 1), app(3, replicas_per_node_max=3))
    first = next(host for host in cluster.hosts if [host.name] == cluster.running()["web/1"])
    getattr(cluster, fault)(first)
    cluster.run(40.0)
    cluster.heal()
    cluster.run(40.0)
    (before,) = losses(cluster)
    second = next(host for host in cluster.live() if f"healthy on {host.name}" in before)
    cluster.kill(second)
    cluster.run(40.0)
    earlier, *later = losses(cluster)
    assert earlier == before
    assert later
    assert all(f"was lost with {second.name}; healthy on" in line for line in later)


def test_an_outage_of_last_night_is_in_the_day_and_the_week_but_not_in_the_hour():
    cluster = settled(cluster_of(1, 1), app(1))
    (host,) = cluster.hosts
    host.engine.crash(host.engine.present(cluster.clock.now)[0].id, cluster.clock.now, 7)
    cluster.driver.engine_changed(host)
    cluster.run(20.0)
    cluster.driver.skip_time(host, 6 * 3600.0)
    hour, day = (text_of(application_page(page_data(cluster), "shop", "", period)) for period in ("hour", "day"))
    assert "last hour last day (1 outage) last week (1 outage)" in hour
    assert ["No service was down in this time" in each for each in (hour, day)] == [True, False]
    assert re.search(r"✕ down \S+ \S+ web was down for \S+ s: web/1 on n0: the container exited with code 7", day)


def mixed_cluster():
    """Return a cluster with an application in each state. ``wiki`` is stored only on the last host."""
    site = Site(REPLICATED, hosts=4, has_private_networks=True)
    cluster, first = site.cluster, site.cluster.hosts[0]
    site.backup()
    site.repository.error = "access denied"
    cluster.command(site.member, "backup", {"app": "shop"}, 120.0)
    for host in cluster.hosts:
        host.engine.behave("crash", Behaviour(ends_after_s=0.5, output=b"cannot connect to the database\n"))
    settled(cluster, app(2, name="blog"))
    cluster.answer(first, "stop", {"app": "blog"})
    cluster.deploy(first, compose("reports", "daily: {image: crash, x-gary: {schedule: '* * * * *'}}"))
    cluster.deploy(first, app(1, name="api", image="crash"))
    settled(cluster, app(1, name="wiki", resilience=1, constraints=on(DB, "n3").constraints), cluster.hosts[3])
    cluster.run(70.0)
    return cluster


@pytest.mark.soak
def test_a_browser_shows_each_verdict_and_offers_the_same_commands(tmp_path):
    cluster = mixed_cluster()
    client = SimulatedClient(cluster, cluster.hosts[0])
    with serving(Agents([client])) as url, chromium() as browser:
        browser.emulate(1200)
        browser.driver.get(f"{url}#/app/wiki")
        browser.wait_for("✓ whole", "main > p")
        with client.lock:
            cluster.kill(cluster.hosts[3])
            cluster.run(40.0)
        browser.wait_for("✕ unreachable", "main > p")
        assert "healthy" not in browser.text()
        browser.save(tmp_path / "wiki.png", 400)
        attention = "◆ whole, but needs attention"
        for name, verdict in {
            "shop": attention,
            "reports": attention,
            "blog": "○ stopped",
            "api": "✕ degraded",
        }.items():
            with client.lock:
                expected = commands_of(page(cluster, name))
            browser.driver.get(f"{url}#/app/{name}")
            browser.wait_for(verdict, "main > p")
            browser.wait_until(lambda expected=expected: browser.text(".command code").splitlines() == expected)
            browser.wait_until(lambda: "Loading" not in browser.text())
            browser.save(tmp_path / f"{name}.png", 2600)
        browser.driver.get(url)
        browser.wait_for("0 of 5", ".totals")
        assert "all fine" not in browser.text()
        for look, width in (("overview", 1200), ("phone", 360)):
            browser.emulate(width)
            assert browser.driver.execute_script("return document.documentElement.scrollWidth") <= width
            browser.save(tmp_path / f"{look}.png", 1400)
