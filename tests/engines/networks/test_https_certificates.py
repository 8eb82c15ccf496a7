"""A wrong DNS record becomes a problem, with real Traefik and Pebble. h3 is the internet."""

from __future__ import annotations

import json
import time

import pytest

from gary.core.deployments.networks.https.certificate_watch import GRACE_S
from tests.engines.https import acme_server, build_traefik, load_nginx, site
from tests.engines.namespaces import address
from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0


def test_a_wrong_dns_record_is_a_problem_until_its_fix_is_followed(hosts, tmp_path):
    require_btrfs()
    two, internet = hosts.start_agents(2), hosts.hosts[2]
    agent = two[0].agent
    load_nginx(two, tmp_path)

    def dns(action, **record):
        body = json.dumps({"host": "www.example.com.", **record})
        internet.machine.run(["curl", "-sf", "--noproxy", "*", "-d", body, f"http://127.0.0.1:8055/{action}"])

    def wait_for(titles, limit_s):
        started = time.monotonic()
        while (found := [each["title"] for each in agent.ask("/v1/deployments/shop")["other_problems"]]) != titles:
            assert time.monotonic() < started + limit_s, found
            time.sleep(1.0)
        print(f"{titles} after {time.monotonic() - started:.0f} s")

    with acme_server(hosts, internet, address(two[0].number), tmp_path) as acme:
        build_traefik(two[0], acme, tmp_path / "image")
        dns("add-a", addresses=[address(internet.number)])
        assert agent.run("https").exit_code == 0
        shop = site("shop", "shop.example.com", "www.example.com")
        shop["services"]["web"]["deploy"] = {"mode": "global"}
        hosts.deploy(two[0], shop)
        wait_for(["HTTPS fails for www.example.com"], GRACE_S + PATIENCE_S)
        events, status, doctor = agent.run("events", "shop"), agent.run("status", "shop"), agent.run("doctor")
        print(events.output, status.output, doctor.output)
        assert events.output.count("shop.example.com has a certificate") == 2, "both hosts reach the proxy"
        assert all("HTTPS fails for www.example.com" in each.output for each in (status, doctor))
        dns("clear-a")
        assert agent.run("restart", "edge").exit_code == 0
        wait_for([], PATIENCE_S)
    hosts.reset()
