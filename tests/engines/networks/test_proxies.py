"""A journey through the guide to HTTPS, with real Traefik, Pebble, nginx and Prometheus.

h1 to h3 are the cluster, and h4 is the internet. The hosts decline all host access.
"""

from __future__ import annotations

import contextlib
import copy
import http.client
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.https import Acme, Browser, acme_server, connect, guide_files, load_nginx, seen_as
from tests.engines.namespaces import address
from tests.engines.requirement import proxy_tools, require_btrfs

pytestmark = pytest.mark.engine

PATIENCE_S = 60.0
ADDRESS = address(151)
"""All that the client and Pebble know of the cluster."""


@dataclass
class Sites:
    cluster: Cluster
    hosts: list[Host]
    client: Host
    acme: Acme

    def deploy(self, name: str, says: str = "", **web: Any) -> Any:
        file = copy.deepcopy(guide_files()[name])
        if says:
            file["services"]["web"] |= {"environment": {"SAYS": says}, **web}
        return self.cluster.deploy(self.live[0], file)

    @property
    def live(self) -> list[Host]:
        return [host for host in self.hosts if host.is_on]

    @property
    def proxy_host(self) -> Host:
        (host,) = (host for host in self.live if any(each.slot == "traefik/1" for each in host.running()))
        return host

    def browser(self, site: str, timeout_s: float = 10.0) -> contextlib.closing[Browser]:
        name = f"{site}.example.com"
        return contextlib.closing(Browser(self.client, ADDRESS, name, self.acme.root, timeout_s))

    def page(self, site: str) -> str:
        try:
            with self.browser(site, timeout_s=1.0) as browser:
                return browser.get()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    def logged_clients(self, path="/") -> set[str]:
        """Return the IP addresses that Traefik's access log has for requests to the sites."""
        host = self.proxy_host
        (container,) = (each for each in host.running() if each.slot == "traefik/1")

        def read() -> set[str]:
            return {
                line.split()[0] for line in host.docker("logs", container.id).splitlines() if f'"GET {path} ' in line
            }

        return self.cluster.eventually(read, PATIENCE_S, "Traefik has logged a request")

    def seconds_until(self, is_done: Callable[[], bool], why: str) -> float:
        started = time.monotonic()
        self.cluster.eventually(is_done, PATIENCE_S, why)
        print(f"{why} after {time.monotonic() - started:.1f} s")
        return time.monotonic() - started

    def wait_for(self, site: str, says: str) -> float:
        return self.seconds_until(lambda: self.page(site).startswith(f"{says} "), f"{site} says {says}")


@pytest.fixture(scope="module")
def sites(shared_hosts: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sites]:
    tools, directory = proxy_tools(), tmp_path_factory.mktemp("https")
    require_btrfs()
    policy = ["--decline", "all", "--allow-resource", f"address:{ADDRESS}", "--bind-dir", str(tools)]
    policy += ["--bind-dir", str(tmp_path_factory.getbasetemp())]  # It has Pebble's certificate.
    hosts, client = shared_hosts.start_agents(3, arguments=policy), shared_hosts.hosts[3]
    load_nginx(hosts, directory)
    with acme_server(shared_hosts, client, ADDRESS, directory) as acme:
        edge = yaml.safe_load(hosts[0].agent.run("https", "--print", "--address", ADDRESS).output)
        traefik = edge["services"]["traefik"]
        traefik |= {"image": "nginx", "stop_signal": "TERM"}  # That image has a C library.
        del traefik["x-gary"]["docker_socket"]  # It is the default.
        traefik["environment"] = {"LEGO_CA_CERTIFICATES": "/pebble.pem"}
        traefik["volumes"] += [f"{tools / 'traefik'}:/usr/local/bin/traefik:ro", f"{acme.certificate}:/pebble.pem:ro"]
        traefik["command"] += [
            f"--certificatesresolvers.letsencrypt.acme.caserver={acme.url}",
            "--accesslog.addinternals",
        ]
        shared_hosts.deploy(hosts[0], edge)
        sites = Sites(shared_hosts, hosts, client, acme)
        sites.deploy("blog", "blog")
        sites.deploy("cart", "cart")
        sites.deploy("shop", "one")
        sites.wait_for("shop", "one")
        sites.wait_for("blog", "blog")
        sites.wait_for("cart", "cart")
        yield sites


def test_two_applications_that_both_have_a_web_are_served_over_https_at_one_address(sites: Sites) -> None:
    assert [sites.page(site).split()[1][:8] for site in ("shop", "blog")] == ["shop-web", "blog-web"]
    assert sites.logged_clients() == {sites.client.ip}
    with sites.browser("shop") as browser:
        sites.seconds_until(lambda: len({browser.get() for _ in range(4)}) == 2, "both replicas get requests")


def test_a_stopped_site_answers_503(sites: Sites) -> None:
    sites.live[0].agent.gary("stop", "shop")
    sites.seconds_until(lambda: sites.page("shop") == "503", "shop is unavailable")
    assert sites.page("blog").startswith("blog ")
    sites.live[0].agent.gary("start", "shop")
    sites.wait_for("shop", "one")


def test_a_site_sees_the_clients_address_and_no_client_or_container_can_claim_another(sites):
    assert seen_as(sites.client, ADDRESS, "shop.example.com", sites.acme.root) == {sites.client.ip}
    host, site = next((host, each) for host in sites.live for each in host.running() if each.slot == "web/1")
    request = r"PROXY TCP4 192.168.1.2 192.168.1.2 1 80\r\nGET /forged HTTP/1.0\r\nHost: shop.example.com\r\n\r\n"
    host.docker("exec", site.id, "sh", "-c", f"printf '{request}' | nc edge_traefik 80")
    assert "192.168.1.2" not in sites.logged_clients("/forged")


def test_the_forwarder_of_an_address_runs_on_traefiks_host_and_cannot_read_the_keys(sites):
    (forwarder,) = (each for each in sites.proxy_host.running() if each.slot == "forwarder/1")
    assert "denied" in sites.proxy_host.docker("exec", forwarder.id, "sh", "-c", "cat /certificates/acme.json 2>&1; :")


def test_an_ipv6_client_does_not_pass_for_one_of_the_lan(sites):
    (seen,) = seen_as(sites.proxy_host, "::1", "shop.example.com", sites.acme.root)
    assert not ip_address(seen).is_private


@contextlib.contextmanager
def a_session_on_each_replica(sites: Sites) -> Iterator[dict[str, Browser]]:
    """Yield a browser with a sticky cookie for each replica of ``cart``, by the replica's hostname."""
    agent = sites.proxy_host.agent
    sites.seconds_until(lambda: agent.ask("/v1/deployments/cart")["state"] == "whole", "cart is whole")
    sessions: dict[str, Browser] = {}
    with contextlib.ExitStack() as stack:

        def has_both() -> bool:
            browser = stack.enter_context(sites.browser("cart", 60.0))
            if len(pages := {browser.get() for _ in range(4)}) == 1 and "cart-web" in (page := pages.pop()):
                sessions[page.split()[1]] = browser
            return len(sessions) == 2

        sites.seconds_until(has_both, "both replicas have a session")
        yield sessions


def test_sticky_sessions_in_deploy_labels_keep_each_client_on_its_replica(sites: Sites) -> None:
    with a_session_on_each_replica(sites) as sessions:
        with ThreadPoolExecutor() as pool:
            served = pool.map(lambda browser: {browser.get().split()[1] for _ in range(100)}, sessions.values())
        assert list(served) == [{name} for name in sessions]


@pytest.mark.soak
def test_a_rolling_update_of_a_sticky_service_fails_no_request(sites: Sites) -> None:
    with a_session_on_each_replica(sites) as sessions, ThreadPoolExecutor(1) as pool:
        update, answers = pool.submit(sites.deploy, "cart", "basket"), Counter[str]()
        while not update.done():
            answers.update(browser.get().split()[0] for browser in sessions.values())
            time.sleep(0.01)
        update.result()
        print(answers)
        assert set(answers) == {"cart", "basket"}


def test_the_proxy_cannot_write_or_read_anything_else_through_its_socket(sites: Sites) -> None:
    host = sites.proxy_host
    (container,) = (each for each in host.running() if each.slot == "traefik/1")
    pid = host.engine.ask("GET", f"/containers/{container.id}/json")["State"]["Pid"]

    path = Path(f"/proc/{pid}/root", "var/run/docker.sock")

    def docker(*words: str) -> str:
        command = f"docker -H unix://{path} {' '.join(words)} 2>&1 || true"
        return host.machine.run(["sh", "-c", command])

    names = ["blog-web-1", "blog-web-2", "cart-web-1", "cart-web-2", "edge-forwarder-1", "edge-traefik-1"]
    names += ["shop-web-1", "shop-web-2"]
    assert docker("ps", "--format={{.Names}}").split() == names
    assert "SAYS" not in docker("inspect", *names)
    assert "read-only" in docker("kill", "shop-web-1")
    assert "read-only" in docker("run", "--privileged", IMAGE)
    assert "lists only" in docker("logs", "shop-web-1")


def answers_during(sites: Sites, *updates: Callable[[], object]) -> set[str]:
    """Send at least 1,000 requests to each site over one connection during the ``updates``, and return the answers."""
    with ThreadPoolExecutor() as pool, sites.browser("shop") as shop, sites.browser("blog") as blog:
        running, answers = [pool.submit(update) for update in updates], Counter[str]()
        while answers.total() < 2000 or not all(update.done() for update in running):
            answers.update(browser.get().split()[0] for browser in (shop, blog))
            time.sleep(0.01)
        for update in running:
            update.result()
    print(answers)
    return set(answers)


@pytest.mark.soak
def test_rolling_updates_fail_no_request_with_either_provider(sites: Sites) -> None:
    updates = partial(sites.deploy, "shop", "two"), partial(sites.deploy, "blog", "news")
    assert answers_during(sites, *updates) == {"one", "two", "blog", "news"}


@pytest.mark.soak
def test_a_rolling_update_that_changes_the_router_fails_no_request(sites: Sites) -> None:
    labels = ["traefik.http.routers.gary_shop_example_com.priority=2"]
    answers = answers_during(sites, partial(sites.deploy, "shop", "three", labels=labels))
    assert answers - {"one", "two", "blog", "news"} == {"three"}


@pytest.mark.soak
def test_routes_outlive_the_agent_and_the_sockets_server_and_new_ones_appear(sites: Sites) -> None:
    host = sites.proxy_host
    before = [each for each in sites.cluster.placed([host]) if each.slot == "traefik/1"]
    with ThreadPoolExecutor(1) as pool, sites.browser("shop") as shop:
        host.agent.kill()
        restart = pool.submit(host.agent.start)
        while not restart.done():
            assert "shop-web" in shop.get()
        restart.result()
        file = guide_files()["shop"] | {"name": "wiki"}
        labels = ["traefik.enable=true", "traefik.http.routers.wiki.rule=Host(`shop.example.com`) && Path(`/`)"]
        file["services"]["web"] |= {
            "labels": labels,
            "environment": {"SAYS": "wiki"},
            "deploy": {},
            "networks": ["proxy"],
        }
        file["networks"] = guide_files()["blog"]["networks"]
        del file["services"]["web"]["x-gary"]
        sites.cluster.deploy(sites.hosts[0], file)
        sites.seconds_until(lambda: shop.get().startswith("wiki "), "the new route works")
        os.kill(socket_server(host), signal.SIGKILL)
        sites.hosts[0].agent.gary("remove", "wiki")
        sites.seconds_until(lambda: "shop-web" in sites.page("shop"), "the route is gone")
    assert [each for each in sites.cluster.placed([host]) if each.slot == "traefik/1"] == before


def socket_server(host: Host) -> int:
    def name(pid: int) -> str:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
            return Path(f"/proc/{pid}/comm").read_text()
        return ""

    (pid,) = (pid for pid in host.machine.processes() if name(pid) == "gary-socket\n")
    return pid


@pytest.mark.soak
def test_the_proxy_is_recreated_if_the_agent_and_the_sockets_server_are_both_killed(sites: Sites) -> None:
    host = sites.proxy_host
    before = {each.id for each in host.running() if each.slot == "traefik/1"}
    host.agent.kill()
    os.kill(socket_server(host), signal.SIGKILL)
    host.agent.start()
    sites.seconds_until(lambda: not before & {each.id for each in host.running()}, "the old container is gone")
    sites.seconds_until(lambda: "shop-web" in sites.page("shop"), "the site is back")


def fetch(sites: Sites, host: Host, port: int, path: str) -> str:
    with contextlib.closing(http.client.HTTPConnection("test")) as connection:
        try:
            connection.sock = connect(sites.client, address(host.number), port, 10.0)
            connection.request("GET", path)
            return connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)


@pytest.mark.soak
def test_nginx_reaches_a_service_by_name_and_prometheus_scrapes_every_replica(sites: Sites, tmp_path: Path) -> None:
    first = sites.hosts[0]
    for name in ("shop", "blog"):
        done = first.agent.run("endpoints", name, "--format", "prometheus")
        (tmp_path / f"{name}.json").write_text(done.output)
    job = {"job_name": "gary", "scrape_interval": "1s", "file_sd_configs": [{"files": ["/files/*.json"]}]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    file = guide_files()["front"]
    file["services"]["prometheus"] = {
        "image": IMAGE,
        "command": ["/prometheus", "--config.file=/files/prometheus.yml"],
        "volumes": [f"{proxy_tools() / 'prometheus'}:/prometheus:ro", f"{tmp_path}:/files:ro"],
        "ports": [{"target": 9090, "published": 9090, "mode": "ingress"}],
        "networks": ["proxy"],
    }
    sites.cluster.deploy(first, file)
    sites.seconds_until(lambda: "shop-web" in fetch(sites, first, 8080, "/"), "nginx reaches the shop")

    def scraped() -> list[tuple[str, str]]:
        answer = fetch(sites, first, 9090, "/api/v1/query?query=up_and_running")
        series = json.loads(answer)["data"]["result"] if answer.startswith("{") else []
        return sorted((each["metric"]["application"], each["metric"]["replica"]) for each in series)

    expected = [("blog", "1"), ("blog", "2"), ("shop", "1"), ("shop", "2")]
    sites.seconds_until(lambda: scraped() == expected, "Prometheus has scraped all replicas")
    first.agent.gary("remove", "front")


@pytest.mark.soak
def test_kept_connections_through_the_proxy_recover_after_a_replicas_host_dies(sites: Sites) -> None:
    entry = sites.proxy_host
    with sites.browser("shop", 30.0) as shop, sites.browser("blog", 30.0) as blog:
        prefix = blog.get().split()[1]
        (lost,) = (host for host in sites.hosts if prefix in host.docker("ps", "--format={{.Names}}"))
        lost = lost if lost is not entry else next(host for host in sites.hosts if host is not entry)
        lost.power_off()
        sites.seconds_until(lambda: all("-web" in each.get() for each in (shop, blog) * 4), "both sites answer")
    lost.power_on()
    lost.agent.start()
    sites.seconds_until(lambda: sites.cluster.sees(lost, sites.hosts), "the host is back")


@pytest.mark.soak
def test_a_session_moves_to_another_replica_when_its_host_dies_and_the_others_stay(sites: Sites) -> None:
    with a_session_on_each_replica(sites) as sessions:
        others = (host for host in sites.hosts if host is not sites.proxy_host)
        lost, name = next((host, each.name) for host in others for each in host.running() if each.name in sessions)
        moved = sessions.pop(name)
        ((kept_name, kept),) = sessions.items()
        lost.power_off()

        def has_moved() -> bool:
            assert kept_name in kept.get()
            return "cart-web" in moved.get()

        sites.seconds_until(has_moved, "the session has another replica")
    lost.boot()
    sites.seconds_until(lambda: sites.cluster.sees(lost, sites.hosts), "the host is back")


@pytest.mark.soak
def test_the_sites_hosts_see_the_certificate_that_the_proxy_presents(sites):
    def is_seen():
        return "shop.example.com has a certificate" in sites.live[0].agent.run("events", "shop").output

    sites.seconds_until(is_seen, "the certificate is checked")


@pytest.mark.soak
def test_the_sites_return_at_the_same_address_with_the_same_certificates_after_the_proxys_host_dies(
    sites: Sites,
) -> None:
    def certificates() -> list[bytes | None]:
        with sites.browser("shop") as shop, sites.browser("blog") as blog:
            return [shop.certificate, blog.certificate]

    before, issued = certificates(), sites.acme.log.read_text().count("Issued certificate")
    assert issued >= 2
    saved_at = time.monotonic() + 2.0

    def are_copied() -> bool:
        (group,) = sites.hosts[0].agent.gary("status", "edge")["replication"]
        ages_s = [each["age_s"] for each in group["copies"] if each["age_s"] is not None]
        return len(ages_s) == 2 and max(ages_s) < time.monotonic() - saved_at

    sites.seconds_until(are_copied, "the certificates are copied")
    sites.proxy_host.power_off()
    sites.seconds_until(
        lambda: all(f"{site}-web" in sites.page(site) for site in ("shop", "blog") * 3), "both sites are back"
    )
    assert (certificates(), sites.acme.log.read_text().count("Issued certificate")) == (before, issued)
    assert sites.logged_clients() == {sites.client.ip}
