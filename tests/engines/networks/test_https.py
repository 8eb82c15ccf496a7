"""``gary https`` with real Traefik and Pebble. h4 is the internet."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import resource
import select
import time

import pytest

from tests.engines.https import Browser, acme_server, build_traefik, connect, load_nginx, seen_as, site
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

        assert [seen_as(client, host.ip, "shop.example.com", acme.root) for host in three] == [{client.ip}] * 3

        three[0].agent.gary("restart", "edge")
        dns("add-a", addresses=[address(client.number)])
        hosts.deploy(three[0], site("blog", "blog.example.com"))
        hosts.eventually(lambda: "Unable to obtain" in gary("logs", "edge").output, PATIENCE_S, "a request has failed")
        three[0].agent.gary("drain", three[1].name)  # Pebble knows only this host.
        dns("clear-a")
        hosts.eventually(lambda: page(three[0], "blog.example.com") == "blog", PATIENCE_S, "it is retried")
        assert acme.log.read_text().count("accounts in memory") == 1
        three[0].agent.gary("undrain", three[1].name)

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


def certificate(client, ip, acme):
    """Return the certificate with which the shop is served at ``ip``, or None."""
    try:
        with contextlib.closing(Browser(client, ip, "shop.example.com", acme.root, 1.0)) as browser:
            return browser.certificate if browser.get().startswith("shop") else None
    except (OSError, http.client.HTTPException):
        return None


def test_the_proxy_keeps_its_certificates_when_it_gets_a_floating_address_and_loses_it(hosts, tmp_path):
    require_btrfs()
    three, client, floating = hosts.start_agents(3), hosts.hosts[3], address(152)
    first = three[0]
    load_nginx(three, tmp_path)
    with acme_server(hosts, client, first.ip, tmp_path) as acme:
        build_traefik(first, acme, tmp_path / "image")
        first.agent.gary("https")
        hosts.deploy(first, site("shop", "shop.example.com"))
        before = hosts.eventually(lambda: certificate(client, first.ip, acme), PATIENCE_S, "the shop is served")
        for ip, options in ((floating, ("--address", floating)), (first.ip, ())):
            switch = first.agent.run("https", "--yes", *options)
            assert (switch.exit_code, "the proxy will stop serving at" in switch.talk) == (0, True), switch.talk
            hosts.eventually(lambda ip=ip: certificate(client, ip, acme) == before, PATIENCE_S, f"{ip} serves")
    hosts.reset()


def test_the_advice_after_a_failure_works_and_a_removed_proxy_can_return_at_another_address(hosts, tmp_path):
    require_btrfs()
    (host,) = hosts.start_agents(1)
    load_nginx([host], tmp_path)
    with acme_server(hosts, hosts.hosts[3], host.ip, tmp_path) as acme:
        build_traefik(host, acme, tmp_path / "image")
        host.docker("run", "--detach", "--name", "other", "--publish", "80:80", "nginx")
        assert host.agent.run("https").talk.strip().endswith("remove the cause and run: gary https")
        host.docker("rm", "--force", "other")
        host.agent.gary("https")
        host.agent.gary("remove", "edge")
        done = host.agent.run("https", "--address", address(152))
        assert (done.exit_code, "stop serving" in done.talk) == (0, False), done.talk
    hosts.reset()


def test_idle_and_slow_clients_do_not_exhaust_the_proxy(hosts, tmp_path):
    require_btrfs()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    (host,), slow, client = hosts.start_agents(1), *hosts.hosts[2:4]
    load_nginx([host], tmp_path)

    def still_open(connections):
        poll = select.poll()
        for each in connections:
            poll.register(each, select.POLLRDHUP)
        return len(connections) - len(poll.poll(0))

    def print_memory():
        script = "for p in $(pidof haproxy docker-proxy real-traefik); do grep -E 'Name|Rss[AF]' /proc/$p/status; done"
        print(host.machine.run(["sh", "-c", script]))

    with acme_server(hosts, client, host.ip, tmp_path) as acme, contextlib.ExitStack() as stack:

        def stalled(source, sent):
            connection = stack.enter_context(connect(source, host.ip, 443, 5.0))
            with contextlib.suppress(ConnectionError):
                connection.sendall(sent)
            return connection

        build_traefik(host, acme, tmp_path / "image")
        host.agent.gary("https")
        hosts.deploy(host, site("shop", "shop.example.com"))
        hosts.eventually(lambda: certificate(client, host.ip, acme), PATIENCE_S, "the shop is served")
        print_memory()
        silent, many = stalled(client, b""), [stalled(slow, b"\x16") for _ in range(2100)]
        hosts.eventually(lambda: 1990 < still_open(many) <= 2000, 10, "the last ones are refused")
        late = [stalled(client, b"\x16") for _ in range(20)][10:]
        assert (certificate(client, host.ip, acme) is not None, still_open(late)) == (True, 10)
        print_memory()
        hosts.eventually(lambda: not still_open([silent]), 40, "a silent client is closed")
        hosts.eventually(lambda: not still_open(late), 150, "idle connections are closed while it is busy")
    hosts.reset()
