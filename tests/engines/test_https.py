"""``gary https`` without a floating address, with real Traefik and Pebble. h4 is the internet."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import time

import pytest

from tests.engines.https import Browser, acme_server, build_traefik, load_nginx, site
from tests.engines.namespaces import address
from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0


def test_every_host_serves_the_domains_also_with_late_dns_and_after_the_proxys_host_dies(hosts, tmp_path):
    require_btrfs()
    three, client = hosts.start_agents(3), hosts.hosts[3]
    gary = three[0].agent.run
    load_nginx(three, tmp_path)

    def page(host, name):
        try:
            with contextlib.closing(Browser(client, address(host.number), name, acme.root, 1.0)) as browser:
                return browser.get().split()[0]
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    def dns(action, **record):
        body = json.dumps({"host": "blog.example.com.", **record})
        client.machine.run(["curl", "-sf", "--noproxy", "*", "-d", body, f"http://127.0.0.1:8055/{action}"])

    with acme_server(hosts, client, address(three[1].number), tmp_path) as acme:
        build_traefik(three[0], acme, tmp_path / "image")
        shop = str(hosts.write(site("shop", "shop.example.com", "www.example.com")))
        planned, early = gary("deploy", shop, "--dry-run"), gary("deploy", shop)
        assert (planned.exit_code, "https://" in planned.output) == (0, False)
        assert ("'gary https'" in early.talk, "web at https://www.example.com" in early.output) == (True, True)
        done = gary("https")
        print(done.output, done.talk)
        assert re.findall(r"(?m)^  A (\S+)", done.output) == [address(host.number) for host in three]
        for name in ("shop.example.com", "www.example.com"):
            hosts.eventually(lambda name=name: {page(host, name) for host in three} == {"shop"}, PATIENCE_S, name)
        assert "the application shop has it" in gary("deploy", str(hosts.write(site("blog", "www.example.com")))).talk

        dns("add-a", addresses=[address(client.number)])
        hosts.deploy(three[0], site("blog", "blog.example.com"))
        hosts.eventually(lambda: "Unable to obtain" in gary("logs", "edge").output, PATIENCE_S, "a request has failed")
        dns("clear-a")
        hosts.eventually(lambda: page(three[0], "blog.example.com") == "blog", PATIENCE_S, "it is retried")

        saved_at = time.monotonic() + 2.0

        def are_copied():
            (group,) = three[0].agent.gary("status", "edge")["replication"]
            ages_s = [each["age_s"] for each in group["copies"] if each["age_s"] is not None]
            return len(ages_s) == 2 and max(ages_s) < time.monotonic() - saved_at

        hosts.eventually(are_copied, PATIENCE_S, "the certificates are copied")
        issued = acme.log.read_text().count("Issued certificate")
        (lost,) = (host for host in three if any(each.slot == "traefik/1" for each in host.running()))
        lost.power_off()
        started, left = time.monotonic(), [host for host in three if host is not lost]
        hosts.eventually(
            lambda: all(page(host, f"{name}.example.com") == name for host in left for name in ("shop", "blog")),
            PATIENCE_S,
            "both sites are back",
        )
        print(f"both sites are back after {time.monotonic() - started:.1f} s")
        assert acme.log.read_text().count("Issued certificate") == issued
    hosts.reset()
