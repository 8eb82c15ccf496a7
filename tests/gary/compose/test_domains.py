"""``x-gary.domain``, from a Compose file to Traefik's labels, and the file of ``gary https``."""

import contextlib
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from gary.cli.app import app
from gary.compose import ComposeErrors, load
from gary.core.commands.deploy.client_notes import client_notes
from gary.core.deployments.scheduling.placement import ignores_drain
from gary.spec import Network
from gary.spec.domains import checked_domain, declared_domains, domain_labels, domains_in, unavailable_labels
from gary.spec.name_clashes import AttachedService, clash_warnings
from gary.spec.routing_labels import label_remarks

PORT = "traefik.http.services.gary_shop_example_com.loadbalancer.server.port"


def parse(gary, top=(), others=(), **web):
    services = {"web": {"image": "img", "x-gary": gary, **web}, **dict(others)}
    return load(None, {}, text=json.dumps({"name": "shop", "services": services, **dict(top)}))


def test_a_domain_adds_a_router_and_the_proxys_network_and_keeps_the_default_one():
    spec = parse({"domain": ["Shop.Example.com.", "www.example.com"]}, labels={"own": "label"})
    (web,) = spec.services
    assert dict(web.labels) == {
        "own": "label",
        "traefik.enable": "true",
        "traefik.http.routers.gary_shop_example_com.rule": "Host(`shop.example.com`)",
        "traefik.http.routers.gary_www_example_com.rule": "Host(`www.example.com`)",
    }
    assert (web.networks, spec.networks) == (("default", "proxy"), (Network("proxy", external_name="proxy"),))
    assert declared_domains(web) == ["shop.example.com", "www.example.com"]
    assert label_remarks(spec, {})[1] == [
        "no proxy serves the domains of web; deploy one with 'gary https', or start a stopped one"
    ]


@pytest.mark.parametrize(
    ("declared", "joined"), [({"proxy": {}}, "proxy-2"), ({"front": {"name": "proxy", "external": True}}, "front")]
)
def test_a_network_of_the_file_is_used_only_if_it_is_the_proxys(declared, joined):
    spec = parse({"domain": "shop.example.com"}, {"networks": declared})
    assert spec.networks == (Network(joined, external_name="proxy"),)


@pytest.mark.parametrize(
    ("gary", "web", "port"),
    [({}, {"ports": ["80:3000", "53/udp"]}, "3000"), ({"port": 81}, {"expose": [80, 81]}, "81"), ({}, {}, None)],
)
def test_the_port_is_the_given_or_the_only_one(gary, web, port):
    assert dict(parse({"domain": "shop.example.com", **gary}, **web).services[0].labels).get(PORT) == port


@pytest.mark.parametrize(
    ("gary", "more", "reason"),
    [
        ({"domain": "https://shop.example.com"}, {}, "without https://"),
        ({"domain": "a.com`) || Host(`b.com"}, {}, "invalid domain"),
        ({"domain": "192.0.2.1"}, {}, "invalid domain"),
        *(({"domain": each}, {}, "wildcard") for each in ("*", "*.com", "a.*.com", "pr-*.a.com", "*.*.a.com")),
        ({"domain": "bücher.example"}, {}, "xn--"),
        ({"domain": []}, {}, "must not be empty"),
        ({"port": 80}, {}, "only with a domain"),
        ({"domain": "a.example"}, {"expose": [80, 81]}, "several ports"),
        ({"domain": "a.example"}, {"network_mode": "host"}, "private network"),
        ({"domain": "a.example"}, {"others": {"b": {"image": "i", "x-gary": {"domain": "a.example"}}}}, "already"),
    ],
)
def test_a_domain_that_cannot_work_is_refused(gary, more, reason):
    with pytest.raises(ComposeErrors, match=reason):
        parse(gary, **more)


@given(st.text() | st.from_regex(r"[a-zA-Z0-9.`*-]{1,20}\.[a-z]{2,4}\n?", fullmatch=True))
def test_an_accepted_domain_is_the_only_name_in_its_rule(written):
    with contextlib.suppress(ValueError):
        name = checked_domain(written)
        assert domains_in(domain_labels([name], 80).items()) == {name} == {checked_domain(name)}


_NAMES = st.lists(st.sampled_from(["a.org", "*.a.org", "b.a.org", "*.b.a.org", "c.b.a.org"]), unique=True)


@given(_NAMES, st.data())
def test_a_name_reaches_its_owner_and_not_a_wildcard_also_while_the_owner_is_down(names, data):
    owners = {name: data.draw(st.sampled_from(["shop", "blog", "down"])) for name in names}
    routes = []
    for owner in set(owners.values()):
        own = [name for name in names if owners[name] == owner]
        labels = unavailable_labels(own) if owner == "down" else domain_labels(own, None)
        for key, rule in (label for label in labels.items() if label[0].endswith(".rule")):
            priority = int(labels.get(key.replace(".rule", ".priority"), len(rule)))  # The default is Traefik's.
            routes.append((priority, owner, domains_in([(key, rule)])))
    for name in (name for name in names if "*" not in name):
        matching = [route for route in routes if route[2] & {name, f"*.{name.partition('.')[2]}"}]
        assert {owner for priority, owner, _ in matching if priority == max(matching)[0]} == {owners[name]}


def test_a_wildcard_and_its_parent_share_one_certificate():
    (web,) = parse({"domain": ["example.com", "*.example.com"]}).services
    assert [rule for key, rule in web.labels if key.endswith(".rule")] == [
        "Host(`*.example.com`) || Host(`example.com`)"
    ]
    assert declared_domains(web) == ["*.example.com", "example.com"]


@pytest.mark.parametrize(("options", "addresses"), [([], ()), (["--address", "fd00::1"], ("fd00::1",))])
def test_the_printed_file_is_valid_and_only_the_forwarder_accepts_clients(options, addresses):
    printed = CliRunner().invoke(app, ["https", "--print", *options], catch_exceptions=False).stdout
    forwarder, traefik = load(None, {}, text=printed, warn=pytest.fail).services
    assert (forwarder.floating_addresses, ignores_drain(forwarder)) == (addresses, not addresses)
    assert (len(forwarder.ports), traefik.ports, traefik.ingress) == (2, (), ())


@pytest.mark.parametrize(
    ("keys", "notes"),
    [
        ({}, ["start-first"]),
        ({"deploy": {"update_config": {"order": "start-first"}}}, []),
        ({"deploy": {"replicas": 2}}, []),
        ({"volumes": ["/srv/data:/data"]}, []),
        ({"ports": [{"target": 80, "published": 81, "mode": "ingress"}]}, ["hide the client's address", "start-first"]),
    ],
)
def test_a_plan_says_what_clients_will_notice_unless_nothing_changes(keys, notes):
    spec = parse({"domain": "shop.example.com"}, **keys)
    found = list(client_notes(None, spec))
    found.remove("web: clients get a TLS error at shop.example.com until the certificate has been issued")
    assert all(part in note for part, note in zip(notes, found, strict=True))
    assert list(client_notes(spec, spec)) == []


def test_an_address_must_be_an_ip_address_or_a_name():
    result = CliRunner().invoke(app, ["https", "--print", "--address", "a\nb: c"], catch_exceptions=False)
    assert (result.exit_code, result.stdout, "invalid address" in result.stderr) == (2, "", True)


@pytest.mark.parametrize(("gary", "warnings"), [({"domain": "shop.example.com"}, 0), ({}, 1)])
def test_two_sites_may_both_call_their_service_web_without_a_warning(gary, warnings):
    spec = parse(gary, {"networks": {"proxy": {"external": True}}}, networks=["proxy"])
    blog = AttachedService("blog", "web", frozenset({"web"}))
    assert len(clash_warnings(spec, {"proxy": [blog]})) == warnings


def test_the_printed_file_is_wrapped_in_json_on_request():
    plain, wrapped = (CliRunner().invoke(app, ["https", "--print", *more]).stdout for more in ([], ["--json"]))
    assert json.loads(wrapped)["compose_file"].strip() == plain.strip()
