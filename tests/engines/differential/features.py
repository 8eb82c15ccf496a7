"""The features from which a project is generated. Each adds services to a ``Draft``, or keys to its services.

``LOCAL`` has what services share on one host, and what Gary could take in another sense than Compose. ``COMMON`` has
the keys that real files use most. The variables in capitals that are not interpolated instruct ``stand_in.sh``.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from tests.engines.differential.projects import Definition, Project
from tests.engines.differential.stand_in import IMAGE, PORT, PROXY_IMAGE

LEDGER = "${LEDGER}"
POLICIES = (None, None, "always", "unless-stopped", "unless-stopped", "on-failure")
HEALTHCHECK = {"test": ["CMD", "test", "-e", "/dev/shm/ready"], "interval": "1h"}
FREQUENT_AT_FIRST = {"start_period": "5m", "start_interval": "1s"}


class Draft:
    """A project that is being generated. Its host ports and its names in the engine are unique to its seed.

    ``plain`` lists the servers of the main application that can take any further key. ``edits`` has the files that a
    user would edit next, and ``movable`` the services whose data a user could move.
    """

    def __init__(self, seed: int, rng: random.Random) -> None:
        self.rng = rng
        self.project = Project()
        self.prefix = f"s{seed}"
        self.main, self.second = f"{self.prefix}-shop", f"{self.prefix}-extra"
        self.edits: list[str] = []
        self.movable: list[str] = []
        self._ports = iter(range(10000 + seed % 1000 * 20, 32768))
        self.plain = [self.server(name) for name in ("web", "db")]

    def __getitem__(self, service: str) -> Definition:
        return self.project.services[service]

    def any(self) -> str:
        return self.rng.choice(self.plain)

    def port(self) -> int:
        return next(self._ports)

    def declare(self, kind: str, key: str, application: str = "", /, **keys: Any) -> None:
        self._file(application).setdefault(kind, {})[key] = keys

    def server(self, name: str, application: str = "", **keys: Any) -> str:
        policy = self.rng.choice(POLICIES)
        self._add(name, application, {"command": ["serve", name]} | ({"restart": policy} if policy else {}) | keys)
        return name

    def job(self, name: str, *filled: str, **keys: Any) -> str:
        self._add(name, "", {"command": ["finish", name, *filled]} | keys)
        return name

    def append(self, service: str, key: str, value: Any) -> None:
        self[service].setdefault(key, []).append(value)

    def instruct(self, service: str, variable: str, word: object) -> None:
        """Add a word to one of the stand-in's variables."""
        variables = self[service]["environment"]
        variables[variable] = f"{variables.get(variable, '')} {word}".strip()

    def mount(self, service: str, source: str, name: str, *, mode: str = "", is_written: bool = False) -> None:
        self.append(service, "volumes", ":".join(filter(None, (source, f"/m/{name}", mode))))
        if is_written:
            self.instruct(service, "WRITES", f"/m/{name}")

    def depend(self, service: str, other: str, condition: str = "service_started", **keys: Any) -> None:
        self[service].setdefault("depends_on", {})[other] = {"condition": condition, **keys}
        if condition != "service_started":
            self.instruct(service, "AFTER", other)

    def join(self, service: str, network: str) -> dict[str, Any]:
        """Attach a service to a further network, and return its keys there."""
        return self[service].setdefault("networks", {"default": {}}).setdefault(network, {})

    def file(self, path: str, text: str = "edition-1\n") -> str:
        self.project.files[f"{self.main}/{path}"] = text
        return f"{self.main}/{path}"

    def _file(self, application: str) -> dict[str, Any]:
        name = application or self.main
        empty = {"name": name, "x-gary": {"same_everywhere": [LEDGER]}, "services": {}}
        return self.project.applications.setdefault(name, empty)

    def _add(self, name: str, application: str, keys: Definition) -> None:
        usual = {"image": IMAGE, "environment": {"VERSION": "1"}, "volumes": [f"{LEDGER}:/ledger"]}
        self._file(application)["services"][name] = usual | keys


def filled_disposable_volume(draft: Draft) -> None:
    server = draft.server("pages", **{"x-gary": {"partition": "heal"}})
    draft.declare("volumes", "cache")
    draft.mount(server, "cache", "cache")
    if draft.rng.random() < 0.5:
        draft[server]["pre_start"] = [{"command": ["finish", f"{server}-hook", "/m/cache"]}]
    else:
        job = draft.job("fill", "/m/cache", **{"x-gary": {"partition": "heal"}})
        draft.mount(job, "cache", "cache")
        draft.depend(server, job, "service_completed_successfully")


def loopback_port_of_a_sibling(draft: Draft) -> None:
    port, service = draft.port(), draft.any()
    if draft.rng.random() < 0.5:
        draft.append(service, "ports", f"127.0.0.1:{port}:{PORT}")
        client = draft.server("gateway", network_mode="host")
        draft.instruct(client, "PORT", draft.port())
        draft.instruct(client, "CALLS", f"127.0.0.1:{port}")
    else:
        collector = draft.server("log", ports=[f"127.0.0.1:{port}:5514"])
        draft.instruct(collector, "SYSLOG_PORT", 5514)
        draft[service]["logging"] = {"driver": "syslog", "options": {"syslog-address": f"tcp://127.0.0.1:{port}"}}
        draft.depend(service, collector, restart=True)  # Otherwise Compose restarts both at once, and fails.


def port_on_one_address(draft: Draft) -> None:
    draft.append(draft.any(), "ports", f"${{ADDRESS}}:{draft.port()}:{PORT}")


def default_network_of_another_application(draft: Draft) -> None:
    if draft.rng.random() < 0.6:
        draft.declare("networks", "default", name=f"{draft.main}_default")
    draft.declare("networks", "theirs", draft.second, external=True, name=f"{draft.main}_default")
    draft.server("report", draft.second, networks={"theirs": {}})


def volume_of_another_application(draft: Draft) -> None:
    writer = draft.any()
    draft.declare("volumes", "certs")
    draft.mount(writer, "certs", "certs", is_written=True)
    draft.declare("volumes", "certs", draft.second, external=True, name=f"{draft.main}_certs")
    draft.mount(draft.server("mail", draft.second), "certs", "certs", mode="ro")
    draft.movable.append(writer)


def proxy_with_docker_socket(draft: Draft) -> None:
    application = draft.rng.choice((draft.main, draft.second))
    command = ["serve", "traefik", "--providers.docker=true"]
    proxy = draft.server("traefik", application, image=PROXY_IMAGE, command=command)
    draft.append(proxy, "volumes", "${HOST_DIRECTORY}/docker.sock:/var/run/docker.sock:ro")
    draft.instruct(proxy, "SITES", f"{draft.prefix}-")
    for site in draft.plain:
        rule = {f"traefik.http.routers.{draft.prefix}-{site}.rule": f"Host(`{site}.example`)"}
        draft[site]["labels"] = {"traefik.enable": "true", **rule}
    if application == draft.second:
        draft.declare("networks", "edge", name=f"{draft.prefix}-edge")
        draft.declare("networks", "edge", draft.second, external=True, name=f"{draft.prefix}-edge")
        for service in (proxy, *draft.plain):
            draft.join(service, "edge")


def writable_directory_that_is_only_read(draft: Draft) -> None:
    draft.mount(draft.any(), "./site", "site")
    draft.edits.append(draft.file("site/index.html"))


def program_that_finishes(draft: Draft) -> None:
    policy = draft.rng.choice((None, None, None, "no", "on-failure"))
    job = draft.job("import", **({"restart": policy} if policy else {}))
    if policy == "on-failure":
        draft.instruct(job, "CRASHES_ONCE", "yes")


def scheduled_job(draft: Draft) -> None:
    draft.job("nightly", **{"x-gary": {"schedule": "17 3 29 2 *"}})


def port_of_a_sibling_at_the_host_gateway(draft: Draft) -> None:
    port, (client, server) = draft.port(), draft.rng.sample(draft.plain, 2)
    draft.append(server, "ports", f"{port}:{PORT}")
    draft.append(client, "extra_hosts", "host.docker.internal:host-gateway")
    draft.instruct(client, "CALLS", f"host.docker.internal:{port}")


def variables(draft: Draft) -> None:
    values = {"EMPTY": "", "SPACED": "a b", "DOLLAR": "$$HOME", "DEFAULTED": "${UNSET:-x}", "NUMBER": 5, "BARE": None}
    draft[draft.any()]["environment"].update(draft.rng.sample(sorted(values.items()), 3))


def env_file(draft: Draft) -> None:
    draft[draft.any()]["env_file"] = "app.env"
    draft.edits.append(draft.file("app.env", 'EDITION=edition-1\nQUOTED="a # b"\nVERSION=overridden\n'))


def read_only_upload(draft: Draft) -> None:
    draft.mount(draft.any(), draft.rng.choice(("./conf", "./conf/app.conf")), "conf", mode="ro")
    draft.edits.append(draft.file("conf/app.conf"))


def writable_file(draft: Draft) -> None:
    draft.mount(draft.any(), "./settings.ini", "settings.ini")
    draft.edits.append(draft.file("settings.ini"))


def written_directory(draft: Draft) -> None:
    service = draft.any()
    draft.mount(service, "./state", "state", is_written=True)
    draft.movable.append(service)
    if draft.rng.random() < 0.5:
        draft.edits.append(draft.file("state/seed"))
        draft[service].setdefault("x-gary", {})["code"] = ["/m/state"]


def absolute_directory(draft: Draft) -> None:
    _shared_data(draft, f"${{HOST_DIRECTORY}}/{draft.prefix}-media", "media")


def named_volume(draft: Draft) -> None:
    draft.declare("volumes", "data")
    _shared_data(draft, "data", "data")


def _shared_data(draft: Draft, source: str, name: str) -> None:
    writer, other = draft.rng.sample(draft.plain, 2)
    draft.mount(writer, source, name, is_written=True)
    draft.movable.append(writer)
    use = draft.rng.choice(("none", "none", "reads", "writes"))
    if use != "none":
        draft.mount(other, source, name, mode="ro" if use == "reads" else "", is_written=use == "writes")


def anonymous_volume(draft: Draft) -> None:
    draft.mount(draft.any(), "", "anonymous", is_written=True)


def system_file(draft: Draft) -> None:
    draft.mount(draft.any(), "/etc/os-release", "system", mode="ro")


def tmpfs(draft: Draft) -> None:
    service = draft.any()
    draft.append(service, "tmpfs", "/m/scratch")
    draft.instruct(service, "WRITES", "/m/scratch")


def secret(draft: Draft) -> None:
    draft.declare("secrets", "password", file="./password.txt")
    draft.append(draft.any(), "secrets", {"source": "password"})
    draft.edits.append(draft.file("password.txt"))


def config(draft: Draft) -> None:
    """Compose refuses a config without a file in a read-only container."""
    if draft.rng.random() < 0.5 and not any("read_only" in draft[service] for service in draft.plain):
        draft.declare("configs", "rules", content="inline\n")
    else:
        draft.declare("configs", "rules", file="./rules.txt")
        draft.edits.append(draft.file("rules.txt"))
    draft.append(draft.any(), "configs", {"source": "rules", "target": "/m/rules"})


def dependency(draft: Draft) -> None:
    condition = draft.rng.choice(("service_started", "service_healthy", "service_healthy"))
    draft.depend("web", "db", condition, **draft.rng.choice(({}, {}, {"restart": True})))
    if condition == "service_healthy":
        draft["db"]["healthcheck"] = HEALTHCHECK | FREQUENT_AT_FIRST
        draft.instruct("db", "IS_SLOW", "yes")


def migration(draft: Draft) -> None:
    job = draft.job("migrate")
    draft.depend(job, "db")
    draft.depend("web", job, "service_completed_successfully")


def separate_networks(draft: Draft) -> None:
    draft.declare("networks", "back", **draft.rng.choice(({}, {"internal": True})))
    draft.join(draft.any(), "back")
    draft.server("cache", networks={"back": {"aliases": ["redis"]}})


def alias(draft: Draft) -> None:
    draft.join(draft.any(), "default")["aliases"] = ["backend", "api.example"]


def link(draft: Draft) -> None:
    draft["web"]["links"] = ["db:database"]


def names(draft: Draft) -> None:
    service = draft.any()
    keys = {"container_name": f"{draft.prefix}_{service}", "hostname": f"{service}-host"}
    draft[service].update(draft.rng.sample(sorted(keys.items()), draft.rng.randint(1, 2)))


def published_port(draft: Draft) -> None:
    draft.append(draft.any(), "ports", f"{draft.rng.choice(('', '', '127.0.0.1:'))}{draft.port()}:{PORT}")


def process_settings(draft: Draft) -> None:
    keys = {
        "user": "1000:1000",
        "working_dir": "/data",
        "read_only": "configs" not in draft.project.applications[draft.main],
        "init": True,
        "cap_add": ["NET_ADMIN"],
        "cap_drop": ["MKNOD"],
        "group_add": ["44"],
        "ulimits": {"nofile": 2048},
    }
    draft[draft.any()].update(draft.rng.sample(sorted(keys.items()), 3))


def replicas(draft: Draft) -> None:
    draft.server("worker", deploy={"replicas": 2})


def sidecar(draft: Draft) -> None:
    draft.instruct(draft.server("sidecar", network_mode=f"service:{draft.server('vpn')}"), "PORT", PORT + 1)
    draft.instruct("sidecar", "CALLS", f"127.0.0.1:{PORT}")


def isolated_service(draft: Draft) -> None:
    draft.server("batch", network_mode="none")


Feature = Callable[[Draft], None]

LOCAL: tuple[Feature, ...] = (
    filled_disposable_volume,
    loopback_port_of_a_sibling,
    port_on_one_address,
    default_network_of_another_application,
    volume_of_another_application,
    proxy_with_docker_socket,
    writable_directory_that_is_only_read,
    program_that_finishes,
    scheduled_job,
    port_of_a_sibling_at_the_host_gateway,
)
COMMON: tuple[Feature, ...] = (
    *(variables, env_file, names, published_port, process_settings, replicas, dependency, migration),
    *(read_only_upload, writable_file, written_directory, absolute_directory, system_file, secret, config),
    *(named_volume, anonymous_volume, tmpfs, separate_networks, alias, link, sidecar, isolated_service),
)
