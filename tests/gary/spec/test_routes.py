"""Labels that could affect other applications' sites at a proxy are found, unless they are deployed already."""

from __future__ import annotations

import pytest

from gary.spec import Service, Spec
from gary.spec.domains import domain_labels
from gary.spec.routes import changed_claims, claims_of, domains_of, route_faults

HOST, ROUTER, SERVICE = "Host(`blog.io`)", "traefik.http.routers.blog", "traefik.http.services.blog"
DEPLOYED = {
    "traefik.enable": "true",
    f"{ROUTER}.rule": f"{HOST} && !Host(`shop.io`)",
    "traefik.http.routers.rest.rule": "HostRegexp(`.+`)",
    "traefik.http.routers.rest.priority": "1",
    "traefik.tcp.routers.db.rule": "HostSNI(`*`)",
    "traefik.tcp.routers.db.entrypoints": "postgres",
    "caddy": "blog.io",
    "caddy.encode": "gzip",
    "caddy_1.email": "admin@blog.io",
}


def blog(labels, field="labels"):
    kept = tuple(sorted((key, value) for key, value in labels.items() if value is not None))
    return Spec("blog", (Service("web", "img", **{field: kept}),))


@pytest.mark.parametrize("field", ["labels", "service_labels"])
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({f"{ROUTER}.rule": f"{HOST} && Path(`/a`) || Path(`/b`)"}, "not limited"),
        ({f"{ROUTER}.RULE": "PathPrefix(`/`)"}, "not limited"),
        ({f"{ROUTER}.rule": None, f"{ROUTER}.priority": "9"}, "not limited"),
        ({f"{ROUTER}.rule": "Host(`shop.io`)"}, "adds the domain shop.io"),
        ({"traefik.http.routers.rest.priority": None}, "not limited"),
        ({"traefik.http.routers.rest.priority": "1000"}, "not limited"),
        ({"traefik.tcp.routers.db.entrypoints": "websecure"}, "wildcard"),
        ({"traefik.tcp.routers.blog.rule": "HostSNI(`blog.io`) || ALPN(`h2`)"}, "not limited"),
        ({"traefik.udp.routers.blog.entrypoints": "dns"}, "not limited"),
        ({"traefik.http.routers.shop.rule": HOST}, "name it blog-shop"),
        ({"traefik.http.services.gary_shop_io.loadbalancer.server.port": "80"}, "could clash"),
        ({"Traefik.HTTP.Middlewares.auth.compress": "true"}, "could clash"),
        ({f"{ROUTER}.service": "api@internal"}, "sends requests to api@internal"),
        ({"traefik.http.middlewares.blog.errors.service": "shop@docker"}, "sends requests to shop@docker"),
        ({f"{SERVICE}.loadbalancer.server.url": "http://shop_web"}, "sends requests"),
        ({f"{SERVICE}.weighted.services[0].name": "shop"}, "sends requests"),
        ({"traefik.tls.stores.default.defaultgeneratedcert.resolver": "x"}, "sets the label"),
        ({"traefik.http.routerſ.blog.rule": "PathPrefix(`/`)"}, "sets the label"),  # noqa: RUF001 - Go folds it to s
        ({"caddy": "blog.io :443"}, "not limited"),
        ({"caddy": "blog.io {{.Labels.x}}"}, "not limited"),
        ({"caddy_2": "(snippet)"}, "not limited"),
        ({"caddy": "*.io"}, "wildcard"),
        ({"caddy": None}, "the whole proxy"),
        ({"caddy.reverse_proxy": "localhost:2019"}, "sets the label caddy.reverse_proxy"),
        ({"caddy_1.admin": ":2019"}, "sets the label caddy_1.admin"),
        ({"caddy_controlled_server": ""}, "sets the label"),
    ],
)
def test_a_change_that_could_affect_other_sites_is_a_fault_until_it_is_deployed(change, reason, field):
    changed = blog(DEPLOYED | change, field)
    assert reason in " ".join(route_faults(blog(DEPLOYED, field), changed))
    assert not [*route_faults(changed, changed), *changed_claims(changed, changed)]


@pytest.mark.parametrize(
    ("change", "claims"),
    [
        ({f"{ROUTER}.rule": f"{HOST} && (Path(`/a`) || Path(`/b`))"}, {"blog.io", "HTTP router blog"}),
        ({f"{ROUTER}.priority": "1000"}, {"blog.io", "HTTP router blog"}),
        ({"traefik.http.routers.rest.middlewares": "auth@file"}, {"HTTP router rest"}),
        ({"traefik.http.middlewares.blog-zip.compress": "true"}, {"HTTP middleware blog-zip"}),
        (
            {f"{SERVICE}.loadbalancer.server.port": "80", f"{ROUTER}.service": "blog"},
            {"HTTP router blog", "HTTP service blog"},
        ),
        (domain_labels(["blog.io"], 80), {"blog.io", "HTTP router gary_blog_io", "HTTP service gary_blog_io"}),
        ({"caddy.reverse_proxy": "{{upstreams 8080}}", "traefik.docker.network": "proxy"}, set()),
        ({"caddy_2": "http://blog.io"}, {"blog.io"}),
        (dict.fromkeys(DEPLOYED), set()),
    ],
)
def test_a_change_within_the_own_domains_only_has_claims(change, claims):
    old, new = blog(DEPLOYED), blog(DEPLOYED | change)
    assert (list(route_faults(old, new)), changed_claims(old, new)) == ([], claims)


def test_the_names_that_traefik_chooses_are_claimed_too():
    enabled = {"traefik.enable": "true"}
    assert claims_of(blog(enabled)) == {"HTTP router web-blog", "HTTP service web-blog"}
    assert claims_of(blog(enabled, "service_labels")) == {"HTTP router blog-web", "HTTP service blog-web"}


def test_the_sites_of_caddy_are_domains():
    labels = {"caddy": "a.io, https://B.io:8443/x :80", "caddy_7": "c.io", "caddy.redir": "d.io"}
    assert domains_of(blog(labels)) == {"a.io", "b.io", "c.io"}
