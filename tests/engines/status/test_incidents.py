"""A night of incidents on real engines. Afterwards, the events and the dashboard in a browser must explain each."""

from __future__ import annotations

import os
import re
import time
from pathlib import Path

import pytest

from gary.cli.connection.client import Client
from gary.cli.dashboard.feeds import Agents
from gary.cli.dashboard.server import serving
from tests.browser import chromium
from tests.engines.backups import test_backups
from tests.engines.backups.test_backups import IMAGE, check, deploy, run_in, service
from tests.engines.conftest import KEEP_LOGS
from tests.engines.engines import image_archive
from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]
project = test_backups.project

WITHIN_S = 180.0
SITE = (
    "rm -f /tmp/*; echo out; sleep 0.1; echo err >&2; sleep 0.1; echo ready; until [ -e /tmp/end ]; do sleep 0.2; done"
)
WORKER = "rm -f /tmp/*; until [ -e /tmp/grow ]; do sleep 0.2; done; a=x; while true; do a=$a$a; done"
SERVICES = {
    "site": service(
        f"{SITE}; exit 3",
        restart="always",
        init=True,
        healthcheck=check("test", "!", "-e", "/tmp/sick") | {"retries": 1},
    ),
    "worker": service(WORKER, restart="always", init=True, mem_limit="16m", memswap_limit="16m"),
    "db": service("while sleep 1; do date > /data/now; done", init=True, volumes=["data:/data"])
    | {"x-gary": {"replicate": {"every": "3s", "max_data_loss": "2m"}, "partition": "failover"}},
    "report": service("exit 4") | {"x-gary": {"schedule": "* * * * *"}},
}


def test_the_events_and_the_dashboard_explain_a_night_after_its_hosts_are_gone(hosts, project, tmp_path):
    require_btrfs()
    everyone = hosts.start_agents(3)
    everyone[0].engine.import_image(image_archive(), IMAGE)
    deploy(everyone[0], project, f"{project}/repository", SERVICES)

    def live():
        return [host for host in everyone if host.is_on and host.agent.runs]

    def host_of(slot):
        return next(host for host in live() if any(each.slot == slot for each in host.running()))

    def explained(pattern):
        """Wait until an outage that has ended matches, and everything runs again."""

        def is_over():
            found = live()[0].agent.ask("/v1/deployments/shop/timeline")["outages"]
            is_running = all(each["until"] for each in found if each["service"] != "report")
            return is_running and any(re.search(pattern, each["message"]) for each in found)

        hosts.eventually(is_over, WITHIN_S, f"an outage matches {pattern!r}")
        expected.append(pattern)

    expected = ["report is still down: .* exited with code 4", "may have lost", "backup  shop"]
    run_in(everyone, "site/1", "touch", "/tmp/end")
    explained(r"site was down for .* s: site/1 on h\d: the container exited with code 3")
    run_in(everyone, "worker/1", "touch", "/tmp/grow")
    explained("worker was down .* code 137: the container was killed because it ran out of memory")
    run_in(everyone, "site/1", "touch", "/tmp/sick")
    explained("site was down .* the health check failed")
    everyone[0].agent.gary("backup", "shop")

    host = host_of("worker/1")
    host.agent.kill()
    host.docker("kill", next(each.id for each in host.running() if each.slot == "worker/1"))
    time.sleep(5.0)
    host.agent.start()
    explained(r"worker was down .* exited with code 137(?!:)")

    rebooted = host_of("site/1")
    rebooted.power_off()
    explained(f"site was down .* the host {rebooted.name} was (lost|off)")
    rebooted.boot()
    explained(f"site was down .* the host {rebooted.name} was off or restarting")

    def has_copies():
        (group,) = live()[0].agent.ask("/v1/deployments/shop")["replication"]
        return [copy["age_s"] is not None and copy["age_s"] < 10 for copy in group["copies"]] == [True, True]

    hosts.eventually(has_copies, WITHIN_S, "the data has its copies again")
    home = host_of("db/1")
    home.power_off()
    explained(f"db was down .* the host {home.name} was lost")
    successor = host_of("db/1")
    (survivor,) = (host for host in live() if host is not successor)
    time.sleep(2.0)
    successor.power_off()
    hosts.eventually(lambda: "db is still down" in survivor.agent.run("events", "shop").output, WITHIN_S, "db is down")
    hosts.eventually(lambda: "site/1" in hosts.running([survivor])[survivor.name], WITHIN_S, "the site has moved")

    events = survivor.agent.run("events").output
    for pattern in (*expected, f"node {home.name} is dead", f"{rebooted.name}  agent: the host has restarted"):
        assert re.search(pattern, events), f"no {pattern!r} in:\n{events}"
    assert len(re.findall("exit  shop/site/1: the container exited with code 3", events)) == 1

    with serving(Agents([Client(survivor.agent.socket, tmp_path / "key")])) as url, chromium() as browser:
        browser.emulate(1200)
        browser.driver.get(f"{url}#/app/shop/site/last=day")
        for text, selector in (
            ("ran out of memory", ".outages"),
            (f" s: the host {home.name} was lost", ".outages"),
            (f"host {survivor.name} CPU", ".usage"),
            ("The last backup was made", "[data-key=Backups]"),
            ("failover", "[aria-label=Data]"),
            ("Copy", ".fixes"),
            ("site/1 ready", "div[aria-label=Logs]"),
        ):
            browser.wait_for(text, selector)
        lines = re.findall(r"\d\d:\d\d:\d\d\.\d{3} site/1 (out|err|ready)", browser.text(".console"))
        assert lines[-3:] == ["out", "err", "ready"]
        browser.save(Path(os.environ.get(KEEP_LOGS, tmp_path)) / "night.png", 4000)
        assert browser.too_narrow() == []
        for page, text in (("", "If a host dies"), ("what-if", "Hosts"), (f"what-if/node/{survivor.name}", "shop/")):
            browser.driver.get(f"{url}#/{page}")
            browser.wait_for(text, "main section, main > .table")
            assert browser.too_narrow() == []
