"""Tests of invalid Compose files: all errors are reported at once, each with its line, key and reason.

Property tests check that any input gives either a spec or such errors.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from textwrap import dedent, indent

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeError, ComposeErrors, load
from gary.compose.keys import DEPLOY, KEYS, SERVICE, TOP, Rejected
from gary.compose.reference import reference
from gary.spec import Spec, from_json, to_json

HERE = Path("/srv/app/compose.yaml")
REFERENCE = Path(__file__).parents[3] / "docs" / "reference" / "compose.md"


def errors_of(text: str | bytes) -> tuple[ComposeError, ...]:
    with pytest.raises(ComposeErrors) as raised:
        load(HERE, {"SET": "x"}, text=text)
    return raised.value.errors


def errors_in_service(lines: str) -> list[tuple[int, str, str]]:
    """Return each error as its line within ``lines``, its key within the service, and its reason."""
    text = f"services:\n  web:\n    image: nginx\n{indent(dedent(lines), '    ')}\nvolumes: {{data: }}\n"
    return [(error.line - 3, error.key.removeprefix("services.web."), error.reason) for error in errors_of(text)]


def test_all_errors_are_reported_at_once_in_line_order() -> None:
    errors = errors_of(
        dedent("""\
            name: (?)
            servces: {}
            networks: {front: {colour: red}}
            services:
              web:
                ports: ["80:80", 99999, "a:b"]
                depends_on: [nobody]
                environment:
                  A: ${NOPE:?must be set}
                deploy:
                  replicas: many
                  update_config: {order: any}
                colour: red
              db: {image: "not an image"}
              ca+che: {image: redis}
              witness: {image: x}
            x-gary: {resilence: 2}
        """)
    )
    assert [(error.line, error.key) for error in errors] == [
        (1, "name"),
        (2, "servces"),
        (3, "networks.front.colour"),
        (5, "services.web"),
        (6, "services.web.ports[1]"),
        (6, "services.web.ports[2]"),
        (7, "services.web.depends_on[0]"),
        (9, "services.web.environment.A"),
        (11, "services.web.deploy.replicas"),
        (12, "services.web.deploy.update_config.order"),
        (13, "services.web.colour"),
        (14, "services.db.image"),
        (15, "services.ca+che"),
        (16, "services.witness"),
        (17, "x-gary.resilence"),
    ]
    assert errors[1].hint == "Did you mean services?"
    assert "must be set" in errors[7].reason
    assert str(errors[0]).startswith("/srv/app/compose.yaml:1:7: name: invalid application name '(?)': ")


@pytest.mark.parametrize(
    ("lines", "key", "reason"),
    [
        ('command: "unbalanced \'quote"', "command", "cannot split the command into arguments"),
        ("command: {a: b}", "command", "got a mapping"),
        ("entrypoint: [[a]]", "entrypoint[0]", "got a list"),
        ("user: [a]", "user", "got a list"),
        ("user:", "user", "the value is missing"),
        ('user: "a\\0b"', "user", "NUL"),
        ("environment: text", "environment", "expected a list"),
        ("environment: ['=x']", "environment[0]", "has no name"),
        ("environment: {'A=B': x}", "environment.A=B", "contains '='"),
        ("env_file: none.env", "env_file", "cannot be read"),
        ("labels: {gary.slot: x}", "labels.gary.slot", "are reserved"),
        ("ports: 80", "ports", "expected a list"),
        ("ports: ['80/icmp']", "ports[0]", "tcp, udp, sctp"),
        ("ports: ['9-1']", "ports[0]", "lower one first"),
        ("ports: ['1-65535']", "ports[0]", "the limit is 4096"),
        ("ports: ['300.1.1.1:80:80']", "ports[0]", "invalid host address"),
        ("ports: ['80:80', '80:81']", "ports[1]", "published twice"),
        ("ports: [{published: 80}]", "ports[0]", "missing required key target"),
        ("ports: [{target: 80, mode: mesh}]", "ports[0].mode", "host, ingress"),
        ("ports: [{target: 80, mode: ingress}]", "ports[0]", "needs a published port"),
        ("ports: [{target: 80, published: 81, mode: ingress, host_ip: 10.0.0.1}]", "ports[0].host_ip", "every node"),
        ("ports: ['81:80', {target: 80, published: 81, mode: ingress}]", "ports[1]", "published twice"),
        (
            "network_mode: host\nports: [{target: 80, published: 80, mode: ingress}]",
            "ports",
            "requires a private network, but this service is not attached to one",
        ),
        ("network_mode: host\nlinks: [web]", "links", "requires a private network"),
        ("network_mode: none\ndeploy: {endpoint_mode: dnsrr}", "deploy.endpoint_mode", "requires a private network"),
        ("deploy: {endpoint_mode: lb}", "deploy.endpoint_mode", "vip, dnsrr"),
        ("networks: [nowhere]", "networks[0]", "refers to undeclared network 'nowhere'"),
        ("networks: {nowhere: }", "networks.nowhere", "undeclared network"),
        ("networks:", "networks", "expected a list, got no value"),
        ("networks: [default]\nnetwork_mode: bridge", "networks", "cannot be combined with network_mode"),
        ("networks: {default: {aliases: [a b]}}", "networks.default.aliases[0]", "expected a host name"),
        ("networks: {default: {priority: high}}", "networks.default.priority", "whole number"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", "networks.default.ipv4_address", "requires a subnet"),
        ("networks: {default: {aliases: [localhost]}}", "networks.default.aliases[0]", "reserved for a host"),
        ("x-gary: {entries: [node.labels.edge == yes]}", "x-gary.entries", "requires a port with mode: ingress"),
        ("networks: {default: {mac_address: x}}", "networks.default.mac_address", "per network"),
        ("links: ['cache:c']", "links[0]", "links to undefined service 'cache'"),
        ("container_name: a b", "container_name", "expected a host name"),
        (f"hostname: {'a' * 65}", "hostname", "Linux allows 64"),
        ("extra_hosts: [old]", "extra_hosts[0]", "NAME=ADDRESS"),
        ("extra_hosts: {old: elsewhere}", "extra_hosts.old", "invalid IP address"),
        ("extra_hosts: {old: }", "extra_hosts.old", "the value is missing"),
        ("dns: example.org", "dns", "invalid IP address"),
        ("dns_search: [a b]", "dns_search[0]", "expected a host name"),
        ("dns_opt: ndots:2", "dns_opt", "expected a list"),
        ("dns_opt: [a b]", "dns_opt[0]", "a single option"),
        ("network_mode: none\nports: [80]", "ports", "network_mode: none"),
        ("network_mode: service:db", "network_mode", "the application has no such service"),
        ("network_mode: service:web", "network_mode", "uses another service's network"),
        ("network_mode: container:db", "network_mode", "that container may run on another node"),
        ("network_mode: proxy", "network_mode", "bridge, host, none"),
        ("volumes: [nowhere:/x]", "volumes[0]", "undeclared volume"),
        ("volumes: [data:x]", "volumes[0]", "absolute path"),
        ("tmpfs: run", "tmpfs", "absolute path"),
        ("tmpfs: [/run:size=big]", "tmpfs[0]", "invalid size"),
        ("ulimits: {nofile: many}", "ulimits.nofile", "whole number"),
        ("ulimits: {nofile: {soft: 1}}", "ulimits.nofile", "soft and hard"),
        ("ulimits: {nofile: {soft: 2, hard: 1}}", "ulimits.nofile", "above the hard limit"),
        ("security_opt: [seccomp=profile.json]", "security_opt[0]", "cannot be read"),
        ("network_mode: host\nsysctls: [net.core.somaxconn=5]", "sysctls", "would change the host's network"),
        ("devices: ['/dev/a:/dev/b:/dev/c']", "devices[0]", "invalid device path"),
        ("devices: [{target: /dev/a}]", "devices[0]", "expected the key source"),
        ("devices: [{source: /dev/a, permissions: x}]", "devices[0]", "a combination of r, w and m"),
        ("privileged: perhaps", "privileged", "true or false"),
        ("pid: service:web", "pid", "uses another service's processes"),
        ("ipc: container:x", "ipc", "may run on another node"),
        ("logging: {drivers: x}", "logging.drivers", "unknown key"),
        ("pids_limit: 5\ndeploy: {resources: {limits: {pids: 6}}}", "pids_limit", "conflicts with"),
        ("mem_reservation: 5m\nmem_limit: 4m", "mem_reservation", "higher than the limit"),
        ("scale: 2\ndeploy: {replicas: 3}", "scale", "conflicts with the value of deploy.replicas"),
        ("scale: 2\ndeploy: {mode: global}", "scale", "mode: global"),
        ("profiles: {a: b}", "profiles", "expected a list"),
        ("volumes: ['a:/b:ro:d']", "volumes[0]", "[SOURCE:]TARGET[:ro|rw]"),
        ("volumes: [':/x']", "volumes[0]", "the source before the colon is empty"),
        ("volumes: ['~bob/x:/x']", "volumes[0]", "current user's home"),
        ("volumes: [{type: npipe, target: /x}]", "volumes[0].type", "bind, volume, tmpfs"),
        ("volumes: [{type: bind, target: /x}]", "volumes[0]", "needs a source"),
        ("volumes: [{type: tmpfs, source: data, target: /x}]", "volumes[0].source", "type tmpfs"),
        ("working_dir: relative", "working_dir", "absolute path"),
        ("healthcheck: {test: [curl]}", "healthcheck.test", "CMD, CMD-SHELL or NONE"),
        ("healthcheck: {test: [CMD]}", "healthcheck.test", "no command after CMD"),
        ("healthcheck: {interval: 5}", "healthcheck.interval", "with a unit"),
        ("stop_grace_period: soon", "stop_grace_period", "duration"),
        ("stop_grace_period: 99999h", "stop_grace_period", "the maximum is 366 days"),
        ("stop_signal: SIGNAL", "stop_signal", "invalid signal"),
        ("restart: sometimes", "restart", "on-failure:N"),
        ("restart: always:3", "restart", "on-failure:N"),
        ("restart: on-failure:x", "restart", "whole number"),
        ("init: maybe", "init", "true or false"),
        ("cap_add: [net admin]", "cap_add[0]", "capability"),
        ("cpus: -1", "cpus", "number of CPUs"),
        ("cpus: 1\ndeploy: {resources: {limits: {cpus: 2}}}", "cpus", "conflicts with"),
        ("shm_size: 64Mi", "shm_size", "invalid size '64Mi': expected a size such as 64m or 1gb"),
        ("shm_size: -1", "shm_size", "size"),
        ("shm_size: ' 64m'", "shm_size", "size"),
        ("shm_size: 64m b", "shm_size", "size"),
        ("shm_size: 1.5.2g", "shm_size", "size"),
        ("shm_size: true", "shm_size", "size"),
        ("shm_size: 5000p", "shm_size", "too large"),
        ("shm_size:", "shm_size", "the value is missing"),
        ("mem_limit: much", "mem_limit", "size"),
        ("mem_limit: 5000p", "mem_limit", "too large"),
        ("mem_limit: 1g\ndeploy: {resources: {limits: {memory: 2g}}}", "mem_limit", "conflicts with"),
        (
            "deploy: {resources: {limits: {memory: 1g}, reservations: {memory: 2g}}}",
            "deploy.resources.reservations.memory",
            "higher than the limit",
        ),
        ("deploy: {replicas: 10001}", "deploy.replicas", "between 0 and 10000"),
        ("deploy: {replicas: 1.5}", "deploy.replicas", "whole number"),
        ("deploy: {mode: global, replicas: 2}", "deploy.replicas", "mode: global"),
        ("deploy: {placement: {constraints: [node.colour==red]}}", "deploy.placement.constraints[0]", "node.colour"),
        ("deploy: {placement: {constraints: [huh]}}", "deploy.placement.constraints[0]", "ATTRIBUTE"),
        ("deploy: {placement: {preferences: [{spread: [x]}]}}", "deploy.placement.preferences[0].spread", "got a list"),
        ("deploy: [a]", "deploy", "expected a mapping"),
        ("x-gary: {resilience: 3}", "x-gary.resilience", "belongs to the application"),
        ("x-gary: {x-more: 1}", "x-gary.x-more", "unknown key"),
        ("x-gary: {runtime: podman}", "x-gary.runtime", "docker, process, any"),
        ("x-gary: {partition: split}", "x-gary.partition", "heal, hold"),
        ("x-gary: {share_data: some}", "x-gary.share_data", "true or false"),
        ("x-gary: {same_everywhere: [data]}", "x-gary.same_everywhere", "belongs to the application"),
        ("user: ${UNCLOSED", "user", "has no closing"),
        ("image: twice", "image", "duplicate key, first defined on line 3"),
        ("<<: [text]", "<<", "needs a mapping"),
    ],
)
def test_an_invalid_value_is_rejected_at_its_key(lines: str, key: str, reason: str) -> None:
    ((_, found_key, found_reason),) = errors_in_service(lines)
    assert found_key == key
    assert reason in found_reason


@pytest.mark.parametrize(
    ("lines", "key", "reason"),
    [
        ("My Net:", "My Net", "invalid network name: expected"),
        ("a: {name: My Net}", "a.name", "invalid network name 'My Net'"),
        ("a: {driver: macvlan}", "a.driver", "macvlan: it attaches containers to one host's local network"),
        ("a: {driver: host}", "a.driver", "the host's own network"),
        ("a: {external: true, name: host}", "a.name", "the engine's built-in network"),
        ("host: {external: true}", "host.external", "the engine's built-in network"),
        ("a: {internal: perhaps}", "a.internal", "true or false"),
        ("a: {attachable: perhaps}", "a.attachable", "true or false"),
        ("a: {enable_ipv4: false}", "a.enable_ipv4", "reach each other over IPv4"),
        (
            "a: {driver_opts: {com.docker.network.bridge.enable_icc: false}}",
            "a.driver_opts.com.docker.network.bridge.enable_icc",
            "unsupported value 'false': private networks always use true",
        ),
        ("a: {ipam: {driver: dhcp}}", "a.ipam.driver", "Gary assigns"),
        ("a: {ipam: {config: [{subnet: 10.0.0.0/29}]}}", "a.ipam.config[0].subnet", "each host takes 16"),
        ("a: {ipam: {config: [{subnet: 192.0.2.0/24}]}}", "a.ipam.config[0].subnet", "must be within one of"),
    ],
)
def test_an_invalid_network_is_rejected_at_its_key(lines: str, key: str, reason: str) -> None:
    (error,) = errors_of(f"services: {{web: {{image: x}}}}\nnetworks:\n  {lines}\n")
    assert (error.line, error.key) == (3, f"networks.{key}")
    assert reason in error.reason


def test_conflicting_subnets_addresses_and_sidecar_ports_are_rejected_at_their_keys() -> None:
    errors = errors_of("""
services:
  a: {image: x, networks: {front: {ipv4_address: 172.21.0.2}}}
  b: {image: x, networks: {back: {ipv4_address: 172.20.1.2}}}
  c: {image: x, networks: {back: {ipv4_address: 172.20.1.2}}}
  d: {image: x, network_mode: "service:a", ports: [80]}
networks:
  back: {ipam: {config: [{subnet: 172.20.0.0/16}]}}
  front: {ipam: {config: [{subnet: 172.20.0.0/24}]}}
""")
    assert [(error.line, error.key, error.reason) for error in errors] == [
        (
            3,
            "services.a.networks.front.ipv4_address",
            "address 172.21.0.2 is outside the range 172.20.0.1 to 172.20.0.254",
        ),
        (5, "services.c.networks.back.ipv4_address", "address 172.20.1.2 is already used by service b"),
        (6, "services.d.ports", "cannot be combined with network_mode: service:a"),
        (9, "networks.front.ipam.config", "subnet 172.20.0.0/24 overlaps subnet 172.20.0.0/16 of network back"),
    ]


def test_an_ingress_port_belongs_to_one_service() -> None:
    (error,) = errors_of("""
services:
  api: {image: x, ports: ['80:8080']}
  web: {image: x, ports: [{target: 80, published: 80, mode: ingress}]}
""")
    assert (error.line, error.key) == (3, "services.api")
    assert "port 80/tcp is already the ingress port of service web" in error.reason


def test_an_application_has_a_limited_number_of_networks() -> None:
    names = [f"n{i}" for i in range(33)]
    lines = "\n".join(f"  {name}:" for name in names)
    (error,) = errors_of(f"services: {{web: {{image: x, networks: [{', '.join(names)}]}}}}\nnetworks:\n{lines}")
    assert (error.line, error.key) == (2, "networks")
    assert "the limit per application is 32" in error.reason


@pytest.mark.parametrize(
    ("lines", "keys"),
    [
        ("x-gary: {runtime: process}", ["services.web"]),
        (
            "x-gary: {runtime: any}\ncommand: x\ncap_add: [ALL]\nread_only: true\ninit: true\nvolumes: [data:/x]\n"
            "shm_size: 64m",
            ["cap_add", "read_only", "init", "volumes", "shm_size"],
        ),
        ("x-gary: {runtime: process}\ncommand: x\nnetwork_mode: bridge", ["network_mode"]),
        ("x-gary: {runtime: process}\ncommand: x\nports: [80]", ["ports"]),
        (
            "x-gary: {runtime: any}\ncommand: x\nports: [{target: 80, published: 80, mode: ingress}]\n"
            "container_name: x\nnetworks: [default]\nlinks: [web]\ndns: 1.1.1.1\nhostname: x",
            ["ports", "container_name", "networks", "links", "dns", "hostname"],
        ),
        ("x-gary: {runtime: process}\ncommand: x\nports: ['80:80/sctp']", ["ports"]),
        (
            "x-gary: {runtime: process}\ncommand: x\ncpus: 1\ndeploy: {resources: {limits: {pids: 5}}}",
            ["cpus", "deploy.resources.limits"],
        ),
        ("x-gary: {runtime: process}\ncommand: x\nenvironment: {a.b: c}", ["environment"]),
    ],
)
def test_container_only_keys_are_rejected_for_a_process(lines: str, keys: list[str]) -> None:
    assert [key for _, key, _ in errors_in_service(lines)] == keys


def test_a_process_needs_no_image_and_has_its_own_ports() -> None:
    text = (
        "services: {web: {x-gary: {runtime: process}, command: serve, ports: ['8080:8080'], network_mode: host, "
        "deploy: {resources: {reservations: {cpus: 0.5}}}}}"
    )
    (service,) = load(HERE, {}, text=text).services
    assert service.image == ""
    assert [port.host for port in service.fixed_ports] == [8080]


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("", 1, "is empty"),
        ("# only a comment", 1, "is empty"),
        ("text", 1, "expected a mapping"),
        ("- list", 1, "expected a mapping"),
        ("name: x", 1, "no services"),
        ("services:", 1, "expected a mapping, got no value"),
        ("services: {}", 1, "no service"),
        ("services: {x-a: {}}", 1, "no service"),
        ("services:\n  web:\n   image: x\n  - a", 4, "invalid YAML"),
        ("services:\n\tweb: x", 2, "invalid YAML"),
        ("services: {web: {image: x}", 1, "invalid YAML"),
        ("services: {web: *nowhere}", 1, "no anchor"),
        ("services: &a {web: *a}", 1, "inside its own anchor"),
        ("services: {web: !own {image: x}}", 1, "tag"),
        ("services: {web: {image: x}}\n---\ntext", 3, "expected a mapping"),
        ("services: {web: {image: x}}\nx-a:\n  ? [a]\n  : b", 3, "invalid mapping key: expected a string"),
        ("services: {web: {image: \x07}}", 1, "invalid YAML"),
        (b"services:\n  web:\n    image: \xff", 3, "not UTF-8"),
        (b"\x7fELF\x02\x01\x01\x00\x00", 1, "it is binary"),
        (b"a" * (1 << 21), 0, "larger than"),
        ("[" * 100_000, 1, "nest"),
        ("services: " + "{a: " * 1000, 1, "nested more than"),
        ("- " * 5000, 1, "nested more than"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_input_that_is_not_a_compose_file_gives_one_clear_error(text: str | bytes, line: int, reason: str) -> None:
    (error,) = errors_of(text)
    assert reason in error.reason
    assert error.line == line


@pytest.mark.long
def test_an_alias_bomb_is_refused() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 10)}]" for i in range(1, 12)]
    (error,) = errors_of("\n".join(lines))
    assert "too large" in error.reason


@pytest.mark.long
def test_a_merge_key_bomb_is_refused() -> None:
    lines = ["a0: &a0 {k: v}"]
    lines += [f"a{i}: &a{i} {{<<: [{', '.join([f'*a{i - 1}'] * 10)}]}}" for i in range(1, 12)]
    assert "too large" in errors_of("\n".join(lines))[0].reason


def test_a_file_that_is_too_large_once_variables_are_replaced_is_refused() -> None:
    text = "services: {web: {image: x, command: [" + ", ".join(["$BIG"] * 200) + "]}}"
    with pytest.raises(ComposeErrors, match="too large"):
        load(HERE, {"BIG": "x" * 100_000}, text=text)


@pytest.mark.long
def test_limits_checked_on_the_finished_spec_are_reported_at_the_service() -> None:
    variables = "".join(f"\n      V{i}: x" for i in range(5000))
    (error,) = errors_of(f"services:\n  web:\n    image: x\n    environment:{variables}")
    assert (error.line, error.key) == (2, "services.web.environment")
    assert "the limit is 4096" in error.reason


def test_a_missing_file_and_a_directory_are_clean_errors(tmp_path: Path) -> None:
    for path in (tmp_path / "none.yaml", tmp_path):
        with pytest.raises(ComposeErrors, match="cannot be read"):
            load(path, {})


def test_an_invalid_application_name_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ComposeErrors, match="--name"):
        load(HERE, {}, text="services: {web: {image: x}}", name="No Name")
    with pytest.raises(ComposeErrors, match="none can be derived"):
        load(tmp_path / "..." / "x.yaml", {}, text="services: {web: {image: x}}")


def test_an_error_in_the_dotenv_file_is_reported_with_its_own_line(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("A=1\nnot a variable\n")
    with pytest.raises(ComposeErrors) as raised:
        load(tmp_path / "app.yaml", {}, text="services: {web: {image: x}}")
    (error,) = raised.value.errors
    assert (error.file, error.line) == (str(tmp_path / ".env"), 2)


SCOPES = {TOP: "{key}: x\nservices: {{web: {{image: x}}}}", SERVICE: "services:\n web:\n  image: x\n  {key}: x", DEPLOY: "services:\n web:\n  image: x\n  deploy: {{{key}: x}}"}  # fmt: skip  # noqa: E501


@pytest.mark.parametrize(
    ("scope", "key"),
    [(scope, key) for scope in SCOPES for key, rule in KEYS[scope].items() if isinstance(rule, Rejected)],
)
def test_every_rejected_key_is_reported_by_name_with_a_hint(scope: str, key: str) -> None:
    (error,) = errors_of(SCOPES[scope].format(key=key))
    assert error.key.rpartition(".")[2] == key
    assert error.line >= 1
    assert error.reason
    assert error.hint


@pytest.mark.long
def test_each_supported_service_key_is_validated() -> None:
    text = "services:\n web:\n  image: x\n  {key}: {{unknown: [x]}}"
    for key, rule in KEYS[SERVICE].items():
        if not isinstance(rule, Rejected) and key not in ("image", "environment", "labels", "develop"):
            assert any(error.key.startswith(f"services.web.{key}") for error in errors_of(text.format(key=key))), key


def test_the_reference_is_what_the_table_says() -> None:
    assert REFERENCE.read_text() == reference(), "run: python -m gary.compose reference > docs/reference/compose.md"


def test_importing_gary_spec_loads_neither_yaml_nor_the_compose_package() -> None:
    code = "import sys, gary.spec; sys.exit(any(name in sys.modules for name in ('yaml', 'gary.compose', 'pydantic')))"
    assert subprocess.run([sys.executable, "-c", code], check=False, cwd=REFERENCE.parents[2]).returncode == 0


def spec_or_errors(text: str | bytes) -> None:
    try:
        spec = load(HERE, {"SET": "x"}, text=text)
    except ComposeErrors as errors:
        assert errors.errors  # noqa: PT017
        assert all(error.reason for error in errors.errors)  # noqa: PT017
    else:
        assert isinstance(spec, Spec)
        assert from_json(to_json(spec)) == spec


@given(st.binary(max_size=100))
def test_any_bytes_give_a_spec_or_errors(data: bytes) -> None:
    spec_or_errors(data)


VALUES = st.recursive(
    st.sampled_from(["", "x", "1", "-1", "$SET", "${", "80:80", "1m", "true", "~", "null", "/a:/b", "a=b", "'q'"]),
    lambda inner: (
        st.lists(inner, max_size=3).map(lambda items: f"[{', '.join(items)}]")
        | st.dictionaries(
            st.sampled_from(sorted({key for rules in KEYS.values() for key in rules})), inner, max_size=3
        ).map(lambda table: "{" + ", ".join(f"{key}: {value}" for key, value in table.items()) + "}")
    ),
    max_leaves=8,
)


@given(st.dictionaries(st.sampled_from(sorted(KEYS[SERVICE])), VALUES, max_size=4))
def test_any_values_under_the_keys_of_a_service_give_a_spec_or_errors(values: dict[str, str]) -> None:
    lines = "".join(f"\n    {key}: {value}" for key, value in values.items() if key != "image")
    spec_or_errors(f"services:\n  web:\n    image: x{lines}\n")


@given(st.dictionaries(st.sampled_from(sorted(KEYS[TOP])), VALUES, max_size=4))
def test_any_values_under_the_keys_of_a_file_give_a_spec_or_errors(values: dict[str, str]) -> None:
    spec_or_errors("\n".join(f"{key}: {value}" for key, value in values.items()))


GOOD = """\
x-common: &common {environment: {A: 1}, restart: on-failure:3}
services:
  web:
    <<: *common
    image: nginx:${TAG:-1}
    command: sh -c 'echo $$A'
    ports: ["8080:80", {target: 81, mode: host}]
    volumes: [data:/data, ./x:/y:ro, {type: tmpfs, target: /t, tmpfs: {size: 1m}}]
    healthcheck: {test: [CMD, x], interval: 1m30s}
    deploy: {replicas: 3, resources: {limits: {cpus: 0.5, memory: 1g}}}
volumes: {data: }
"""
PIECES = st.sampled_from(
    ["", "~", "{", "[", ": ", "- ", "*common ", "&x ", "${", "$", "'", '"', "\n  ", "\t", "null", "-1"]
)


@given(st.integers(0, len(GOOD)), st.integers(0, 8), PIECES | st.text(max_size=3))
def test_a_mutated_file_gives_a_spec_or_errors(at: int, length: int, piece: str) -> None:
    spec_or_errors(GOOD[:at] + piece + GOOD[at + length :])
