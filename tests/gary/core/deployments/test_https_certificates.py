"""Which domains need a certificate, and which certificates are good enough."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.networks.https.certificate_findings import best_certificate, fault_of
from gary.core.io.https_requests import ServedCertificate
from gary.spec import Network, Service, Spec
from gary.spec.domains import https_domains

NAME, DAY_S = "shop.example.com", 86_400


def code(lifetime_days, left_days):
    fault = fault_of(NAME, ServedCertificate((NAME,), -lifetime_days * DAY_S, 0), -left_days * DAY_S)
    return fault[0] if fault else ""


@pytest.mark.parametrize(
    ("lifetime", "renewed_by", "told_by"), [(365, 29, 13), (90, 29, 12), (64, 9.5, 9), (45, 9.5, 6), (6, 1.9, 0.8)]
)
def test_a_certificate_is_a_problem_only_after_traefik_should_have_renewed_it(lifetime, renewed_by, told_by):
    codes = [code(lifetime, left) for left in (renewed_by, told_by, -0.01)]
    assert codes == ["", "certificate_expiring", "certificate_expired"]


@given(st.floats(-10, 4000), st.lists(st.floats(-100, 4000)))
def test_a_certificate_never_gets_better_with_time(lifetime, days_left):
    codes = [code(lifetime, left) for left in sorted(days_left)]
    assert codes == sorted(codes, key=["certificate_expired", "certificate_expiring", ""].index)


@pytest.mark.parametrize(
    ("name", "matches"),
    [
        ("SHOP.example.com", True),
        ("*.example.com", True),
        ("*.com", False),
        ("example.com", False),
        (f"*.{NAME}", False),
    ],
)
def test_the_longest_lasting_certificate_with_the_name_counts(name, matches):
    old, new = ServedCertificate((NAME,), 0, 1), ServedCertificate(("other.test", name), 0, 2)
    assert best_certificate(NAME, [old, new]) == (new if matches else old)


@pytest.mark.parametrize("key", ["labels", "service_labels"])
@pytest.mark.parametrize(
    ("protocol", "more", "is_checked"),
    [
        ("http", {}, True),
        ("http", {"enable": "false"}, False),
        ("http", {"http.routers.a.entryPoints": "web"}, False),
        ("http", {"http.routers.a.entrypoints": "web, websecure"}, True),
        ("http", {"http.routers.a.entrypoints": "https", "http.routers.a.tls.certResolver": "le"}, True),
        ("tcp", {"tcp.routers.a.tls.passthrough": "true"}, False),
    ],
)
def test_a_name_in_own_labels_is_checked_if_the_proxy_ends_its_tls(key, protocol, more, is_checked):
    written = {"enable": "true", f"{protocol}.routers.a.rule": f"Host(`{NAME}`) || Host(`10.0.0.1`)", **more}
    labels = {key: tuple((f"traefik.{name}", value) for name, value in written.items())}
    services = Service("outside", "img", **labels), Service("web", "img", networks=("front",), **labels)
    spec = Spec("shop", services, networks=(Network("front", external_name="proxy"),))
    assert list(https_domains(spec)) == [(NAME, "web")] * is_checked
