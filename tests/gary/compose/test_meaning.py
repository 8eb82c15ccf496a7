"""Tests of the spec that each supported Compose key gives in each of its syntaxes, and of equivalent files."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from textwrap import dedent, indent
from typing import Any

import pytest

import gary
from gary.compose import ComposeError, default_name, load
from gary.spec import (
    Alias,
    Constraint,
    Device,
    EndpointMode,
    Healthcheck,
    Mode,
    Mount,
    MountType,
    Network,
    Partition,
    Port,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    Service,
    Spec,
    Ulimit,
    encode,
)

HERE = Path("/srv/app/compose.yaml")
ENVIRONMENT = {"TAG": "1.27", "COUNT": "4", "INHERITED": "from outside", "HOME": "/root"}
NETWORKS = "networks: {front: , back: {internal: true}}\n"
VOLUMES = "volumes:\n  data:\n  old: {external: true}\n  named: {name: its-name, driver: local}\n"


def spec_of(text: str, **options: Any) -> Spec:
    return load(HERE, ENVIRONMENT, text=dedent(text), **options)


def service_of(lines: str) -> Service:
    (service,) = spec_of(
        f"services:\n  web:\n    image: nginx\n{indent(dedent(lines), '    ')}\n{VOLUMES}{NETWORKS}"
    ).services
    return service


PLAIN = Service("web", image="nginx", restart=RestartPolicy(RestartCondition.ON_FAILURE))


@pytest.mark.parametrize(
    ("lines", "fields"),
    [
        ("", {}),
        ("command: sh -c 'echo \"a b\" c'", {"command": ("sh", "-c", 'echo "a b" c')}),
        ("command: [serve, --port, 80]", {"command": ("serve", "--port", "80")}),
        ("command: ''", {"command": ()}),
        ("command: null", {}),
        ("entrypoint: []", {"entrypoint": ()}),
        ("environment: {A: 1.10, B: yes, C: ''}", {"environment": (("A", "1.10"), ("B", "yes"), ("C", ""))}),
        ("environment: [A=b=c, INHERITED, MISSING]", {"environment": (("A", "b=c"), ("INHERITED", "from outside"))}),
        ("environment: {INHERITED: , MISSING: }", {"environment": (("INHERITED", "from outside"),)}),
        ("labels: {team: blue}", {"labels": (("team", "blue"),)}),
        ("labels: [team=blue, flag]", {"labels": (("flag", ""), ("team", "blue"))}),
        ("ports: ['80']", {"ports": (Port(80),)}),
        ("ports: [80]", {"ports": (Port(80),)}),
        ("ports: [22:22]", {"ports": (Port(22, host=22),)}),
        ("ports: ['8080:80/udp']", {"ports": (Port(80, "udp", 8080),)}),
        ("ports: ['127.0.0.1:8080:80']", {"ports": (Port(80, host=8080, host_ip="127.0.0.1"),)}),
        ("ports: ['127.0.0.1::80']", {"ports": (Port(80, host_ip="127.0.0.1"),)}),
        ("ports: ['[::1]:8080:80']", {"ports": (Port(80, host=8080, host_ip="::1"),)}),
        ("ports: ['8000-8001:80-81']", {"ports": (Port(80, host=8000), Port(81, host=8001))}),
        ("ports: ['3000-3001']", {"ports": (Port(3000), Port(3001))}),
        ("ports: [{target: 80}]", {"ports": (Port(80),)}),
        (
            "ports: [{target: 80, published: '8080', host_ip: 10.0.0.1, protocol: tcp, mode: host}]",
            {"ports": (Port(80, host=8080, host_ip="10.0.0.1"),)},
        ),
        (
            "ports: ['81:81', {target: 80-81, published: 8080-8081, mode: ingress}]",
            {"ports": (Port(81, host=81),), "ingress": (Port(80, host=8080), Port(81, host=8081))},
        ),
        ("deploy: {endpoint_mode: dnsrr}", {"endpoint_mode": EndpointMode.DNSRR}),
        ("networks: [front, back]", {"networks": ("back", "front")}),
        ("networks: [default]", {}),
        ("networks: []\nnetwork_mode: host", {"network_mode": "host"}),
        (
            "networks: {front: {aliases: [www, web], priority: 3, gw_priority: 1}, back: }",
            {"networks": ("back", "front"), "aliases": (Alias("www", "front"),)},
        ),
        ("networks: {default: {aliases: [www]}}", {"aliases": (Alias("www", "default"),)}),
        ("container_name: my_web", {"aliases": (Alias("my_web"),)}),
        ("container_name: web", {}),
        ("container_name: my_web\nnetwork_mode: host", {"network_mode": "host"}),
        (
            "container_name: one\nhostname: two\nnetworks: {front: {aliases: [one, three]}}",
            {
                "networks": ("front",),
                "hostname": "two",
                "aliases": (Alias("one"), Alias("three", "front"), Alias("two")),
            },
        ),
        ("links: [web, 'web:www']", {"links": (("web", "web"), ("www", "web"))}),
        ("domainname: example.org", {"domainname": "example.org"}),
        (
            "extra_hosts: ['a:1.2.3.4', 'b=::1', 'c:host-gateway', 'd=[::1]', 'e:::1']",
            {"extra_hosts": ("a:1.2.3.4", "b:::1", "c:host-gateway", "d:::1", "e:::1")},
        ),
        ("extra_hosts: {a: 1.2.3.4, b: ['::1', 1.1.1.1]}", {"extra_hosts": ("a:1.2.3.4", "b:1.1.1.1", "b:::1")}),
        ("dns: 9.9.9.9\ndns_search: example.org", {"dns": ("9.9.9.9",), "dns_search": ("example.org",)}),
        (
            "dns: [9.9.9.9, 1.1.1.1]\ndns_search: [b.org, a.org]\ndns_opt: [ndots:2]",
            {"dns": ("9.9.9.9", "1.1.1.1"), "dns_search": ("b.org", "a.org"), "dns_options": ("ndots:2",)},
        ),
        ("expose: [9000, '53/udp', 7000-7001]", {"expose": (Port(53, "udp"), Port(7000), Port(7001), Port(9000))}),
        (
            "volumes: [./conf:/etc/conf:ro]",
            {"mounts": (Mount(MountType.BIND, "/srv/app/conf", "/etc/conf", read_only=True, beside="conf"),)},
        ),
        (
            "volumes: ['./~name:/b']",
            {"mounts": (Mount(MountType.BIND, "/srv/app/~name", "/b", beside="~name"),), "partition": Partition.HOLD},
        ),
        (
            "volumes: ['/a/../b:/b']",
            {"mounts": (Mount(MountType.BIND, "/b", "/b"),), "partition": Partition.HOLD},
        ),
        (
            "volumes: [data:/data, old:/old:rw, named:/named]",
            {
                "mounts": (
                    Mount(MountType.VOLUME, "data", "/data"),
                    Mount(MountType.VOLUME, "", "/old", external_name="old"),
                    Mount(MountType.VOLUME, "named", "/named", external_name="its-name"),
                ),
                "partition": Partition.HOLD,
            },
        ),
        (
            "volumes: ['/var/run/docker.sock:/docker.sock', '/etc/localtime:/etc/localtime']",
            {
                "mounts": (
                    Mount(MountType.BIND, "/var/run/docker.sock", "/docker.sock"),
                    Mount(MountType.BIND, "/etc/localtime", "/etc/localtime"),
                )
            },
        ),
        ("volumes: [/anonymous]", {"mounts": (Mount(MountType.VOLUME, "", "/anonymous"),)}),
        (
            "volumes: [{type: tmpfs, target: /tmp, tmpfs: {size: 64m}}]",
            {"mounts": (Mount(MountType.TMPFS, "", "/tmp", size_bytes=64 << 20),)},
        ),
        (
            "volumes: [{type: bind, source: ../x, target: /x, read_only: true, bind: {create_host_path: false}}]",
            {"mounts": (Mount(MountType.BIND, "/srv/x", "/x", read_only=True, beside="../x"),)},
        ),
        (
            "volumes: [{type: volume, source: data, target: /x}]\nx-gary: {partition: heal}",
            {"mounts": (Mount(MountType.VOLUME, "data", "/x"),)},
        ),
        ("x-gary: {partition: hold}", {"partition": Partition.HOLD}),
        ("x-gary: {share_data: true}", {"share_data": True}),
        ("x-gary: {runtime: any}\ncommand: serve", {"runtime": RuntimeName.ANY, "command": ("serve",)}),
        ("network_mode: none", {"network_mode": "none"}),
        ("network_mode: default", {}),
        ("network_mode: host\nports: [80]", {"network_mode": "host", "ports": (Port(80, host=80),)}),
        ("user: 1000:1000\nworking_dir: /srv", {"user": "1000:1000", "working_dir": "/srv"}),
        ("user: 1000", {"user": "1000"}),
        (
            "healthcheck: {test: curl -f localhost, retries: 3, timeout: 30s}",
            {"healthcheck": Healthcheck(("CMD-SHELL", "curl -f localhost")), "healthcheck_defaults": ("interval_s",)},
        ),
        (
            "healthcheck: {test: [CMD, x], interval: 1m30s, timeout: 500ms, retries: 5, start_period: 2s, "
            "start_interval: 1s}",
            {"healthcheck": Healthcheck(("CMD", "x"), 90.0, 0.5, 5, 2.0, 1.0)},
        ),
        ("healthcheck: {disable: true}", {"healthcheck": Healthcheck(("NONE",))}),
        ("healthcheck: {test: [NONE], interval: 5s}", {"healthcheck": Healthcheck(("NONE",))}),
        ("healthcheck: {interval: 5s}", {"healthcheck": Healthcheck(interval_s=5.0)}),
        ("restart: no", {"restart": RestartPolicy(RestartCondition.NONE)}),
        ("restart: unless-stopped", {"restart": RestartPolicy(), "is_unless_stopped": True}),
        ("deploy: {restart_policy: {delay: 5s}}", {"restart": RestartPolicy(RestartCondition.ANY, 5.0)}),
        ("restart: on-failure:3", {"restart": RestartPolicy(RestartCondition.ON_FAILURE, attempts_max=3)}),
        (
            "deploy: {restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 2m}}",
            {"restart": RestartPolicy(RestartCondition.ON_FAILURE, 5.0, 3, 120.0)},
        ),
        (
            "restart: always\ndeploy: {restart_policy: {condition: any, delay: 5s}}",
            {"restart": RestartPolicy(delay_s=5.0)},
        ),
        ("stop_grace_period: 1m\nstop_signal: INT", {"stop_grace_period_s": 60.0, "stop_signal": "SIGINT"}),
        ("stop_signal: SIGRTMIN+3", {"stop_signal": "SIGRTMIN+3"}),
        ("init: true\nread_only: 'yes'", {"init": True, "read_only": True}),
        ("cap_add: [net_admin, CAP_SYS_TIME]", {"cap_add": ("NET_ADMIN", "SYS_TIME")}),
        ("cap_drop: [ALL]", {"cap_drop": ("ALL",)}),
        ("cpus: 0.5\nmem_limit: 1.5g", {"resources": Resources(limit_cpus=0.5, limit_memory_bytes=3 << 29)}),
        (
            "deploy:\n  resources:\n    limits: {cpus: '2', memory: 512M, pids: 100}\n"
            "    reservations: {cpus: 0.25, memory: 64m}",
            {"resources": Resources(2.0, 512 << 20, 100, 0.25, 64 << 20)},
        ),
        (
            "mem_limit: 512m\ndeploy: {resources: {limits: {memory: 0.5gb}}}",
            {"resources": Resources(limit_memory_bytes=1 << 29)},
        ),
        ("shm_size: 128mb", {"shm_size_bytes": 128 << 20}),
        ("shm_size: '128m'", {"shm_size_bytes": 128 << 20}),
        ("shm_size: 134217728", {"shm_size_bytes": 128 << 20}),
        ('shm_size: "1gb"', {"shm_size_bytes": 1 << 30}),
        ("shm_size: 1.5 GiB", {"shm_size_bytes": 3 << 29}),
        ("shm_size: .5G", {"shm_size_bytes": 1 << 29}),
        ("shm_size: 64b", {"shm_size_bytes": 64}),
        ("shm_size: 0", {}),
        ("deploy: {replicas: '3'}", {"replicas": 3}),
        ("deploy: {replicas: $COUNT}", {"replicas": 4}),
        ("deploy: {mode: global}", {"mode": Mode.GLOBAL}),
        (
            "deploy:\n  placement:\n    constraints: [node.labels.disk==ssd, 'node.hostname != old']\n"
            "    max_replicas_per_node: 2",
            {
                "constraints": (
                    Constraint("node.hostname", False, "old"),
                    Constraint("node.labels.disk", True, "ssd"),
                ),
                "replicas_per_node_max": 2,
            },
        ),
        ("deploy: {update_config: {parallelism: 0}}", {"update_parallelism": 0}),
        ("scale: 3", {"replicas": 3}),
        ("scale: 3\ndeploy: {replicas: 3}", {"replicas": 3}),
        ("profiles: []", {}),
        ("pids_limit: 50\nmem_reservation: 64m", {"resources": Resources(0, 0, 50, 0, 64 << 20)}),
        (
            "tmpfs: [/tmp, '/run:rw,noexec,nosuid,size=64m', '/var:ro']",
            {
                "mounts": (
                    Mount(MountType.TMPFS, "", "/tmp"),
                    Mount(MountType.TMPFS, "", "/run", size_bytes=64 << 20),
                    Mount(MountType.TMPFS, "", "/var", read_only=True),
                )
            },
        ),
        ("tmpfs: /tmp", {"mounts": (Mount(MountType.TMPFS, "", "/tmp"),)}),
        ("volumes: ['./x:/x:ro,cached']", {"mounts": (Mount(MountType.BIND, "/srv/app/x", "/x", True, beside="x"),)}),
        (
            "volumes: [{type: bind, source: /a, target: /a, read_only: true, consistency: cached}]",
            {"mounts": (Mount(MountType.BIND, "/a", "/a", read_only=True),)},
        ),
        (
            "logging: {driver: json-file, options: {max-size: 1m, max-file: 3}}",
            {"log_driver": "json-file", "log_options": (("max-file", "3"), ("max-size", "1m"))},
        ),
        ("deploy: {labels: [team=blue]}", {"service_labels": (("team", "blue"),)}),
        (
            "ulimits: {nproc: 5, nofile: {soft: 5, hard: -1}}",
            {"ulimits": (Ulimit("nofile", 5, -1), Ulimit("nproc", 5, 5))},
        ),
        (
            "security_opt: ['no-new-privileges:true', seccomp=unconfined]",
            {"security_opt": ("no-new-privileges:true", "seccomp=unconfined")},
        ),
        ("sysctls: {net.core.somaxconn: 1024}", {"sysctls": (("net.core.somaxconn", "1024"),)}),
        ("sysctls: [net.core.somaxconn=1024]", {"sysctls": (("net.core.somaxconn", "1024"),)}),
        (
            "devices: [/dev/a, '/dev/b:/dev/c', '/dev/d:/dev/e:r', '/dev/f:rw', {source: /dev/g}]",
            {
                "devices": (
                    Device("/dev/a", "/dev/a"),
                    Device("/dev/b", "/dev/c"),
                    Device("/dev/d", "/dev/e", "r"),
                    Device("/dev/f", "/dev/f", "rw"),
                    Device("/dev/g", "/dev/g"),
                )
            },
        ),
        (
            "privileged: true\ntty: true\nstdin_open: true\ngroup_add: [audio, 44]",
            {"privileged": True, "tty": True, "stdin_open": True, "group_add": ("44", "audio")},
        ),
        (
            "pid: host\nipc: shareable\nruntime: runsc",
            {"pid_mode": "host", "ipc_mode": "shareable", "engine_runtime": "runsc"},
        ),
        ("x-own: {anything: [goes]}\ndeploy: {x-more: 1}", {}),
    ],
)  # fmt: skip
def test_a_key_has_the_meaning_that_compose_defines(lines: str, fields: dict[str, Any]) -> None:
    expected = replace(PLAIN, **fields)
    read = service_of(lines)
    assert replace(read, ports=expected.ports, expose=expected.expose) == expected
    assert set(read.ports) == set(expected.ports)
    assert set(read.expose) == set(expected.expose)


@pytest.mark.parametrize(
    "image",
    [
        "nginx",
        "nginx:1.27-alpine",
        "localhost:5000/a/b_c/d--e:T.ag",
        "ghcr.io/org/app@sha256:" + "0" * 64,
        "host.example/x:tag@sha256:" + "a" * 64,
        "[::1]:5000/x",
    ],
)
def test_valid_image_names_are_accepted(image: str) -> None:
    (service,) = spec_of(f"services: {{web: {{image: '{image}'}}}}").services
    assert service.image == image


def test_variables_come_from_the_environment_first_and_the_dotenv_file_next(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("TAG=from-file\nOTHER='own value'\n")
    file = tmp_path / "app.yaml"
    file.write_text("services: {web: {image: 'x:$TAG', command: ['$OTHER'], environment: [OTHER]}}\n")
    (service,) = load(file, {"TAG": "from-environment"}).services
    assert service.image == "x:from-environment"
    assert service.command == ("own value",)
    assert service.environment == (("OTHER", "own value"),)
    (service,) = load(file, {}).services
    assert service.image == "x:from-file"


def test_explicit_env_files_replace_the_dotenv_file(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("TAG=unused\n")
    (tmp_path / "production").write_text("TAG=2\n")
    (service,) = load(HERE, {}, text="services: {web: {image: 'x:$TAG'}}", env_files=[tmp_path / "production"]).services
    assert service.image == "x:2"


def test_service_env_files_are_read_relative_to_the_compose_file(tmp_path: Path) -> None:
    (tmp_path / "a.env").write_text("A=1\nB=${OUTSIDE}\n")
    (tmp_path / "b.env").write_text("B=2\nC=3\n")
    file = tmp_path / "app.yaml"
    file.write_text(
        "services: {web: {image: x, env_file: [a.env, {path: b.env}, {path: none.env, required: false}], "
        "environment: {C: own}}}"
    )
    (service,) = load(file, {"OUTSIDE": "x"}).services
    assert service.environment == (("A", "1"), ("B", "2"), ("C", "own"))
    file.write_text("services: {web: {image: x, env_file: a.env}}")
    (service,) = load(file, {"OUTSIDE": "x"}).services
    assert service.environment == (("A", "1"), ("B", "x"))


def test_a_tilde_expands_to_the_home_directory_of_the_current_user() -> None:
    (service,) = spec_of("services: {web: {image: x, volumes: ['~/data:/data']}}").services
    assert service.mounts[0].source == str(Path("~/data").expanduser())


@pytest.mark.parametrize(
    ("directory", "name"),
    [("/srv/app", "app"), ("/srv/My App.2", "myapp2"), ("/srv/_-x", "x"), ("/srv/...", ""), ("/", "")],
)
def test_the_directory_name_is_the_default_application_name(directory: str, name: str) -> None:
    assert default_name(Path(directory)) == name


def test_the_given_name_overrides_the_name_key_which_overrides_the_directory() -> None:
    assert spec_of("services: {web: {image: x}}").name == "app"
    assert spec_of("name: own-${TAG-}x\nservices: {web: {image: x}}".replace("${TAG-}", "")).name == "own-x"
    assert spec_of("name: own\nservices: {web: {image: x}}", name="given").name == "given"


def test_resilience_and_warnings() -> None:
    warnings: list[ComposeError] = []
    spec = spec_of(
        "version: '3'\nx-gary: {resilience: 5}\nservices: {web: {image: 'x$NOT', command: '$NOT'}}",
        warn=warnings.append,
    )
    assert spec.resilience == 5
    assert [(warning.line, warning.key) for warning in warnings] == [(3, "services.web.image"), (1, "version")]


def test_storage_that_is_the_same_everywhere_binds_no_service_to_a_node() -> None:
    found = spec_of(
        """
        x-gary: {same_everywhere: [media, /mnt/shared, ./assets]}
        services:
          db: {image: x, volumes: [data:/data, media:/media]}
          web: {image: x, volumes: [media:/media, /mnt/shared/music:/music, ./assets:/assets, /mnt/shared2:/x:ro]}
        volumes: {data: , media: }
        """
    )
    db, web = found.services
    assert (db.same_everywhere, db.partition) == (("media",), Partition.HOLD)
    assert web.same_everywhere == ("/mnt/shared/music", "/srv/app/assets", "media")
    assert web.partition is Partition.HEAL


def test_the_spec_has_only_networks_that_are_used_and_have_settings() -> None:
    spec = spec_of(
        """
        services:
          db: {image: x, networks: [back]}
          web: {image: x, networks: [back, front, proxy, old, plain]}
        networks:
          back: {internal: true, driver: overlay, attachable: true, labels: [a=b], driver_opts: {encrypted: ""}}
          front: {name: shop-front, ipam: {driver: default}}
          proxy: {external: true}
          old: {external: {name: older}}
          plain: {enable_ipv4: true, enable_ipv6: false, external: false}
          unused: {internal: true}
        """
    )
    assert spec.networks == (
        Network("back", internal=True),
        Network("front", external_name="shop-front"),
        Network("old", external_name="older"),
        Network("plain", ipv6=False),
        Network("proxy", external_name="proxy"),
    )


def test_a_service_lists_the_default_network_if_that_network_has_settings() -> None:
    """Otherwise the service could run on a host without private networks, where ``internal`` would not isolate it."""
    services = "services: {web: {image: x}, own: {image: x, network_mode: host}}"
    spec = spec_of(f"{services}\nnetworks: {{default: {{internal: true}}}}")
    assert [service.networks for service in spec.services] == [(), ("default",)]
    assert spec.networks == (Network("default", internal=True),)
    assert spec_of(f"{services}\nnetworks: {{default: {{driver: bridge}}}}") == spec_of(services)


@pytest.mark.parametrize(
    ("profiles", "found"), [("", ["db"]), ("debug", ["db", "shell"]), ("x, tools", ["db", "shell", "web"]), ("*", None)]
)
def test_services_with_profiles_are_included_only_if_a_profile_is_active(
    profiles: str, found: list[str] | None
) -> None:
    warnings: list[ComposeError] = []
    text = """
x-gary: {same_everywhere: [/mnt]}
services:
  db: {image: x}
  shell: {image: x, profiles: [debug, tools]}
  web: {image: x, profiles: [tools], volumes: ["/mnt:/mnt"]}
  own: {profiles: [own], image: x}
"""
    spec = load(HERE, {"COMPOSE_PROFILES": profiles}, text=text, warn=warnings.append)
    names = [service.name for service in spec.services]
    assert names == (found or ["db", "own", "shell", "web"])
    assert {warning.key for warning in warnings} == {f"services.{name}" for name in {"own", "shell", "web"} - {*names}}


def test_equivalent_files_give_the_same_spec() -> None:
    short = """
        name: app
        services:
          b: {image: redis}
          web:
            image: nginx:1.27
            command: run --fast
            environment: [B=2, A=1]
            ports: ["8080:80", "9090:90"]
            restart: always
            mem_limit: 512m
            volumes: [data:/data]
            stop_grace_period: 90s
        volumes: {data: }
    """
    long = """
        x-common: &common
          environment: {A: 1}
          stop_grace_period: 1m30s
        services:
          web:
            <<: *common
            volumes: [{type: volume, source: data, target: /data}]
            deploy:
              restart_policy: {condition: any}
              resources: {limits: {memory: 0.5g}}
              replicas: 1
            ports:
              - {target: 90, published: 9090, mode: host}
              - {target: 80, published: 8080, protocol: tcp}
            environment:
              A: "1"
              B: ${UNSET:-2}
            entrypoint: null
            command: [run, --fast]
            image: nginx:$TAG
          b: {image: "redis"}
        volumes: {data: {driver: local}}
        name: app
    """
    assert spec_of(short) == spec_of(long)
    assert encode(spec_of(short)) == encode(spec_of(long))


def test_explicit_keys_override_merge_keys_and_earlier_merges_win() -> None:
    text = """
        services:
          a: &a {image: one, user: a}
          b: &b {image: two, user: b, init: true}
          c: {<<: [*a, *b], image: three}
    """
    service = spec_of(text).service("c")
    assert service == Service("c", image="three", user="a", init=True, restart=PLAIN.restart)


@pytest.mark.parametrize(("file", "runtime"), [("demo.yaml", "docker"), ("demo-process.yaml", "process")])
def test_the_samples_have_eight_replicas_in_two_services(file: str, runtime: str) -> None:
    spec = load(Path(gary.__file__).parent / "cli/demo/samples" / file, {})
    assert {(service.name, service.replicas, str(service.runtime)) for service in spec.services} == {
        ("web", 5, runtime),
        ("worker", 3, runtime),
    }
