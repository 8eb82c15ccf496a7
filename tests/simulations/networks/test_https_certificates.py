"""When a domain's certificate is a problem, and that nothing but the certificate begins or ends that."""

from __future__ import annotations

import pytest

from gary.cli.status.problems_output import other_titles, replica_warnings
from gary.core.commands.doctor.conditions import application_findings
from gary.core.commands.doctor.findings import Severity
from gary.core.deployments.networks.https.certificate_watch import (
    FINDINGS_MAX,
    GRACE_S,
    INTERVAL_S,
    NO_PROXY_S,
    RETRY_S,
)
from gary.core.io.https_requests import ServedCertificate
from gary.core.io.io_requests import IoFailure
from gary.spec import Constraint
from gary.spec.domains import IGNORE_CERTIFICATES, domain_labels
from simulations.host import WALL_S
from tests.simulations.networks.test_proxies import edge, on, site
from tests.simulations.notifications.test_notifications import Phone, place_of
from tests.simulations.support import cluster_of, growth, settled

pytestmark = pytest.mark.long

NAME, MISSING = "shop.example.com", ["certificate_missing"]
LABELS = tuple(sorted(domain_labels([NAME, "www.example.com"], 80).items()))


class Shop:
    """The proxy is on n0, and presents ``served`` for one of the shop's two names."""

    def __init__(self, served=None, count=3, **settings):
        cluster = self.cluster = cluster_of(count, 1, has_private_networks=True)
        self.phone, self.proxy = Phone(cluster), cluster.driver.proxy_certificates
        self.proxy.served[NAME] = served
        settled(cluster, edge(), cluster.hosts[1])
        self.deploy(**settings)

    def deploy(self, **settings):
        settings = {"labels": LABELS, "constraints": (Constraint("node.hostname", False, "n0"),), **settings}
        settled(self.cluster, site(**settings), self.cluster.live()[-1])

    def ask(self, operation, app="shop"):
        return self.cluster.answer(self.cluster.live()[-1], operation, {"app": app})

    def codes(self, after_s=0.0):
        self.cluster.run(after_s)
        return [each["code"] for each in self.ask("status")["other_problems"] if "certificate" in each["code"]]

    def alarmed(self):
        assert self.phone.during(GRACE_S + 120.0) == [f"HTTPS fails for {NAME}"]
        return self

    def stays_alarmed(self):
        assert [self.codes(2.0) for _ in range(45)] == [MISSING] * 45
        assert not [each for each in self.phone.unread() if NAME in str(each.message)]


def test_a_missing_certificate_is_reported_once_and_ends_when_it_arrives():
    shop = Shop().alarmed()
    status = shop.ask("status")
    (line,), (finding,) = other_titles(status), application_findings([status])
    assert (status["state"], finding.verdict) == ("whole", Severity.PROBLEM)
    assert all(each in line for each in (NAME, "host that is down", "port 80", "gary logs edge", "gary restart edge"))
    assert growth(shop.cluster, 120.0) == []
    shop.proxy.served.clear()
    assert shop.codes(RETRY_S + 2.0) == []
    assert shop.phone.during(90.0) == [f"Resolved: HTTPS fails for {NAME}"]


def test_a_certificate_that_arrives_in_time_causes_no_alarm_and_few_handshakes():
    shop = Shop(replicas=1)
    assert shop.codes(GRACE_S - 10.0) == []
    shop.proxy.served.clear()
    assert shop.codes(RETRY_S) == []
    shop.proxy.handshakes = 0
    assert (shop.phone.during(INTERVAL_S + 60.0), shop.proxy.handshakes) == ([], 2)


def test_a_failed_renewal_is_told_and_then_the_expiry():
    shop = Shop(ServedCertificate((NAME,), WALL_S - 86_400, WALL_S + 400))
    assert shop.phone.during(350.0) == [f"the certificate of {NAME} was not renewed"]
    assert shop.codes() == ["certificate_expiring"]
    assert (shop.phone.during(400.0), shop.codes()) == ([f"HTTPS fails for {NAME}"], ["certificate_expired"])


def test_the_problem_outlasts_restarts_of_the_agents_and_an_absent_proxy():
    shop = Shop().alarmed()
    for host in shop.cluster.hosts:
        shop.cluster.restart(host)
    shop.stays_alarmed()
    shop.cluster.kill(shop.cluster.hosts[0])
    shop.cluster.run(GRACE_S)
    shop.stays_alarmed()
    shop.proxy.served[NAME] = IoFailure("it is starting")
    settled(shop.cluster, edge(where="n1"), shop.cluster.hosts[1])
    shop.stays_alarmed()
    shop.proxy.served.clear()
    assert shop.codes(RETRY_S + 2.0) == []


def test_the_problem_moves_with_its_service_and_ends_although_a_dead_host_has_reported_it():
    shop = Shop(count=5, replicas=1, constraints=on("n1")).alarmed()
    shop.deploy(replicas=1, constraints=tuple(Constraint("node.hostname", False, name) for name in ("n0", "n1")))
    shop.stays_alarmed()
    shop.cluster.kill(place_of(shop.cluster, "web/1"))
    shop.stays_alarmed()
    shop.proxy.served.clear()
    assert shop.codes(RETRY_S + 2.0) == []


def test_the_problem_stays_while_its_service_has_no_host():
    shop = Shop(replicas=1, constraints=on("n1")).alarmed()
    shop.cluster.kill(shop.cluster.hosts[1])
    shop.stays_alarmed()


def test_a_label_or_the_removal_of_the_proxy_ends_the_problem():
    shop = Shop().alarmed()
    shop.deploy(service_labels=((IGNORE_CERTIFICATES, NAME),))
    assert shop.codes() == []
    shop.deploy()
    assert shop.codes(GRACE_S + RETRY_S) == MISSING
    shop.ask("remove", "edge")
    assert shop.codes(GRACE_S + 3 * RETRY_S) == []


def test_a_stopped_proxy_is_a_warning_of_each_domain_until_it_is_started():
    shop = Shop(ServedCertificate((NAME,), WALL_S - 86_400, WALL_S + 80 * 86_400))
    shop.ask("stop", "edge")
    shop.cluster.run(NO_PROXY_S + 10.0)
    status = shop.ask("status")
    lines, findings = other_titles(status), list(application_findings([status]))
    assert [each["code"] for each in status["other_problems"]] == ["no_proxy"] * 2
    assert (status["state"], {each.verdict for each in findings}) == ("whole", {Severity.WARNING})
    assert all(each in lines[0] for each in (f"no proxy serves {NAME}", "gary start edge", "gary https"))
    assert growth(shop.cluster, 120.0) == []
    shop.ask("start", "edge")
    shop.cluster.run(5.0)
    assert shop.ask("status")["other_problems"] == []


def test_a_site_without_a_port_is_told_so_at_once_and_gets_no_advice_about_certificates():
    shop = Shop(labels=tuple(sorted(domain_labels([NAME], None).items())), expose=())
    (warning,) = replica_warnings(shop.ask("status"))
    assert all(each in warning for each in (NAME, "exposes no port", "port: 8080"))
    assert shop.codes(GRACE_S + 2 * RETRY_S) == []
    shop.deploy()
    assert shop.ask("status")["other_problems"] == []


def test_routers_of_the_users_own_need_no_proxy_that_gary_knows():
    shop = Shop(labels=(("traefik.enable", "true"), ("traefik.http.routers.own.rule", f"Host(`{NAME}`)")))
    shop.ask("remove", "edge")
    shop.cluster.run(NO_PROXY_S + 10.0)
    assert shop.ask("status")["other_problems"] == []


def test_problems_of_domains_beyond_the_limit_are_counted_once():
    names = [f"site{number}.example.com" for number in range(FINDINGS_MAX + 3)]
    shop = Shop(replicas=1, labels=tuple(sorted(domain_labels(names, 80).items())))
    shop.ask("remove", "edge")
    shop.cluster.run(NO_PROXY_S + 100.0)
    assert len(shop.ask("status")["other_problems"]) == FINDINGS_MAX
    assert place_of(shop.cluster, "web/1").agent.counters["domain_problems_unreported"] == 3


def test_a_proxy_without_tls_is_no_problem():
    assert Shop(IoFailure("refused")).codes(2 * GRACE_S) == []


def test_an_application_without_a_domain_makes_no_handshake():
    shop = Shop(labels=())
    assert (shop.codes(90.0), shop.proxy.handshakes) == ([], 0)
