"""What a reverse proxy gets from an unchanged Compose file: the cluster socket, its sites on its host, or a refusal."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.core.host.host_policy import host_use
from gary.spec import decode, encode

PATH = "/var/run/docker.sock"
SOCKET = {"volumes": [f"{PATH}:{PATH}:ro"]}
TRAEFIK = {"image": "traefik:v3", **SOCKET}
NGINX = {"image": "nginxproxy/nginx-proxy", "volumes": [f"{PATH}:/tmp/docker.sock:ro"]}
RELAY = {"image": "tecnativa/docker-socket-proxy", **SOCKET}
SITE = {"labels": ["traefik.http.routers.web.rule=Host(`a`)"]}
SHARED = {"networks": ["proxy"]}
GLOBAL = {"deploy": {"mode": "global"}}
ENGINE = {"x-gary": {"docker_socket": "engine"}}


def parse(directory=None, configs=None, **services):
    file = {
        "name": "edge",
        "services": {name: {"image": "img", **service} for name, service in services.items()},
        "networks": {"proxy": {"external": True}},
        "configs": configs or {},
    }
    spec = load(directory and directory / "compose.yaml", {}, text=json.dumps(file))
    assert decode(encode(spec)) == spec
    return {service.name: service for service in spec.services}


@pytest.mark.parametrize(
    "front",
    [
        TRAEFIK,
        TRAEFIK | SHARED,
        TRAEFIK | GLOBAL | {"command": ["--providers.swarm"]},
        TRAEFIK | {"command": ["--providers.docker.constraints=Label(`traefik.zone`, `public`)"]},
        SOCKET | {"image": "registry.example.com:5000/library/traefik@sha256:" + "0" * 64},
        SOCKET | {"image": "lucaslorentz/caddy-docker-proxy:2"},
        SOCKET | {"command": "caddy docker-proxy"},
        SOCKET | {"environment": ["TRAEFIK_PROVIDERS_DOCKER=true"]},
    ],
)
def test_a_proxy_that_reads_labels_gets_the_cluster_socket_and_no_access_to_its_host(front):
    found = parse(front=front, web=SITE)["front"]
    assert (found.docker_socket, host_use(found).paths, found.local_sites) == (PATH, (), ())


@pytest.mark.parametrize(
    "tool",
    [
        {"image": "portainer/portainer-ce", **SITE, **SHARED},
        {"image": "containrrr/watchtower", "environment": ["DOCKER_HOST=tcp://docker-proxy:2375"]},
        {"image": "portainer/agent", **GLOBAL},
        {"image": "ldez/traefik-certs-dumper"},
        {"image": "traefik/whoami"},
        RELAY,
    ],
)
def test_any_other_program_keeps_the_engines_socket(tool):
    found = parse(front=TRAEFIK, tool=SOCKET | tool)["tool"]
    assert (found.docker_socket, host_use(found).paths, found.local_sites) == ("", (PATH,), ())


@pytest.mark.parametrize("relay", [{"relay": RELAY | {"container_name": "socket-proxy"}}, {}])
@pytest.mark.parametrize(
    "settings",
    [
        lambda url: {"command": [f"--providers.docker.endpoint={url}", "--tracing.otlp.endpoint=http://otel:4318"]},
        lambda url: {"command": ["--providers.swarm.endpoint", url]},
        lambda url: {"environment": {"TRAEFIK_PROVIDERS_DOCKER_ENDPOINT": url}},
        lambda url: {"image": "lucaslorentz/caddy-docker-proxy", "environment": {"DOCKER_HOST": url}},
    ],
)
def test_the_cluster_socket_takes_the_place_of_a_socket_proxy_which_keeps_serving_its_other_clients(relay, settings):
    found = parse(front={"image": "traefik:v3", **SHARED, **settings("tcp://socket-proxy:2375")}, **relay)
    assert found.pop("front") == parse(front=TRAEFIK | SHARED | settings(f"unix://{PATH}"))["front"]
    assert [host_use(each).paths for each in found.values()] == [(PATH,)] * len(relay)


@pytest.mark.parametrize("url", ["tcp://192.0.2.1:2375", "tcp://nas:2375", "tcp://dind:2375"])
def test_a_proxy_for_another_engine_is_left_alone(url):
    command = (f"--providers.docker.endpoint={url}",)
    found = parse(front={"image": "traefik", "command": command}, dind={}, relay=RELAY, web=SITE)["front"]
    assert (found.docker_socket, found.command, found.local_sites) == ("", command, ())


def test_a_proxy_with_only_a_file_of_routes_needs_no_socket():
    found = parse(front={"image": "traefik", "command": ["--providers.file.directory=/d"], **SHARED}, relay=RELAY)
    assert (found["front"].docker_socket, found["front"].local_sites) == ("", ())


@pytest.mark.parametrize(
    ("front", "web", "tied"),
    [
        (NGINX, {"environment": ["VIRTUAL_HOST=a"]}, ("web",)),
        (NGINX, {}, ("db", "web")),
        (TRAEFIK, SITE | {"network_mode": "host"}, ("web",)),
        (TRAEFIK | {"network_mode": "service:db"}, SITE, ("web",)),
        (TRAEFIK | {"command": ["--providers.docker.constraints=!Label(`private`, `yes`)"]}, SITE, ("web",)),
        (TRAEFIK | ENGINE | {"network_mode": "host"}, SITE, ("web",)),
        (TRAEFIK | ENGINE | GLOBAL, SITE, ()),
        (NGINX | ENGINE | SHARED, {}, ()),
    ],
)
def test_a_proxy_that_keeps_the_engines_socket_keeps_the_sites_of_its_file_on_its_host(front, web, tied):
    found = parse(front=front, web=web, db={})["front"]
    assert (found.docker_socket, found.local_sites) == ("", tied)


def test_a_socket_proxy_in_traefiks_own_configuration_stays_on_its_host_with_the_sites(tmp_path):
    text = "providers:\n  docker:\n    endpoint: 'tcp://relay:2375'\n"
    (tmp_path / "traefik.yml").write_text(text)
    for mounts in (
        {"volumes": ["./traefik.yml:/traefik.yml:ro"]},
        {"volumes": [".:/etc/traefik:ro"]},
        {"volumes": ["/srv/traefik:/etc/traefik:ro"]},
        {"configs": ["own"], "command": "--configFile=/own"},
    ):
        front = {"image": "traefik", **mounts}
        found = parse(tmp_path, {"own": {"content": text}}, front=front, relay=RELAY, web=SITE, db={})
        assert found["front"].local_sites == ("relay", "web")
        with pytest.raises(ComposeErrors, match="Set its endpoint to unix:"):
            parse(tmp_path, {"own": {"content": text}}, front=front | SHARED, relay=RELAY)


@pytest.mark.parametrize(
    ("front", "cause"),
    [
        (NGINX | SHARED, "serve only Traefik"),
        (NGINX | GLOBAL, "serve only Traefik"),
        (NGINX | {"deploy": {"replicas": 2}}, "serve only Traefik"),
        (TRAEFIK | {"network_mode": "host"}, "in no private network"),
        (TRAEFIK | {"network_mode": "bridge"}, "in no private network"),
        (TRAEFIK | SHARED | {"volumes": ["/var/run:/var/run"]}, "mounts more than"),
        (TRAEFIK | SHARED | {"volumes": [f"/run/podman/podman.sock:{PATH}"]}, "Podman"),
        (TRAEFIK | SHARED | {"command": ["--providers.docker.constraints=Label(`zone`, `a`)"]}, r"labels: \[zone\]"),
        (SOCKET | SHARED | {"environment": ["CADDY_DOCKER_LABEL_PREFIX=web"]}, r"labels: \[web\]"),
    ],
)
def test_a_proxy_that_would_miss_sites_is_refused_until_the_file_chooses_the_engine(front, cause):
    with pytest.raises(ComposeErrors, match=f"only the sites on its own node.*{cause}.*docker_socket: engine"):
        parse(front=front, web=SITE)
    assert parse(front=front | ENGINE, web=SITE)["front"].docker_socket == ""


def test_a_site_on_the_hosts_network_is_refused_because_no_proxy_of_another_application_would_see_it():
    on_host = {"network_mode": "host"}
    with pytest.raises(ComposeErrors, match=r"To deploy it anyway, add .*docker_socket: engine"):
        parse(web=SITE | on_host)
    parse(web=SITE | on_host | ENGINE)
    parse(web={"labels": ["traefik.enable=false"]} | on_host)
    parse(web=SITE | {"network_mode": "service:vpn"}, vpn=SHARED)


WORDS = st.sampled_from(["--endpoint", "endpoint=", "tcp://relay:2375", "tcp://nas:1", "=", " ", "\n", "x"])


@given(st.lists(st.lists(WORDS, max_size=3).map("".join), min_size=1, max_size=4))
def test_only_the_address_of_a_socket_proxy_changes_in_a_command(command):
    found = parse(front=TRAEFIK | {"command": command}, relay=RELAY)["front"]
    assert [word.replace(f"unix://{PATH}", "tcp://relay:2375") for word in found.command] == command
