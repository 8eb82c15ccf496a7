"""Each ``pre_start`` hook becomes a job that its service waits for."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.compose import ComposeErrors, load
from gary.spec import Condition, Mode, RestartCondition, Service
from gary.spec.ties import sharing
from tests.gary.compose.judge import config, write

FILE = """
name: shop
services:
  db: {image: postgres}
  Web:
    build: .
    pull_policy: build
    user: web
    entrypoint: serve
    ports: ['80:80']
    environment: {A: service, B: service}
    volumes: ['data:/data']
    networks: {back: {aliases: [site]}}
    depends_on: [db]
    x-gary: {replicate: false}
    pre_start:
      - {command: migrate --all, environment: [B=hook], user: !reset null, entrypoint: !reset null}
      - {image: busybox, user: root, entrypoint: !reset null, per_replica: false}
volumes: {data: }
networks: {back: }
x-gary: {replicate: true}
"""


def services_of(text: str) -> dict[str, Service]:
    return {each.name: each for each in load(Path("/srv/shop/compose.yaml"), {}, text=text).services}


def awaited(service: Service) -> dict[str, Condition]:
    return {each.service: each.condition for each in service.depends_on}


def test_hooks_run_once_and_in_order_between_the_dependencies_and_the_service() -> None:
    found = services_of(FILE)
    assert [awaited(found[name]) for name in ("web-pre-start-1", "web-pre-start-2", "web")] == [
        {"db": Condition.STARTED},
        {"db": Condition.STARTED, "web-pre-start-1": Condition.COMPLETED},
        {"db": Condition.STARTED, "web-pre-start-2": Condition.COMPLETED},
    ]
    assert found["web-pre-start-1"].restart.condition is RestartCondition.NONE


def test_a_hook_has_the_image_variables_and_data_of_its_service_but_not_its_process_or_names() -> None:
    found = services_of(FILE)
    web, first, second = (found[name] for name in ("web", "web-pre-start-1", "web-pre-start-2"))
    assert (first.image, first.command, first.user, first.entrypoint) == (web.image, ("migrate", "--all"), "", None)
    assert dict(first.environment) == {"A": "service", "B": "hook"}
    assert (first.mounts, first.networks, first.replicate) == (web.mounts, web.networks, None)
    assert (first.aliases, first.ports) == ((), ())
    assert (second.image, second.command, second.user) == ("busybox", None, "root")


def test_a_hook_runs_on_the_host_of_the_data() -> None:
    spec = load(Path("/srv/shop/compose.yaml"), {}, text=FILE)
    assert sharing(spec)["web"] == {"web", "web-pre-start-1", "web-pre-start-2"}


def test_the_hook_of_a_global_service_runs_on_the_same_nodes() -> None:
    deploy = "{mode: global, placement: {constraints: [node.labels.a == b]}}"
    found = services_of(f"services: {{a: {{image: x, deploy: {deploy}, pre_start: [command: go]}}}}")
    assert (found["a-pre-start-1"].mode, found["a-pre-start-1"].constraints) == (Mode.GLOBAL, found["a"].constraints)


def test_a_changed_hook_replaces_its_service() -> None:
    assert services_of(FILE)["web"] != services_of(FILE.replace("migrate --all", "migrate"))["web"]


def test_hooks_share_the_mounts_of_their_service_or_the_file_is_rejected() -> None:
    text = "services: {a: {image: x, volumes: ['/a:/data'], pre_start: [{}, {}]}}"
    assert len(services_of(text)["a-pre-start-1"].mounts) == 1
    with pytest.raises(ComposeErrors, match="would not see its anonymous volumes"):
        services_of(text.replace("/a:", ""))


def test_a_skipped_service_has_no_hooks() -> None:
    assert [*services_of("services: {a: {image: x, profiles: [p], pre_start: [command: go]}, b: {image: x}}")] == ["b"]


def test_compose_accepts_the_same_file(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yaml": FILE})
    assert len(config(tmp_path, is_new=True)["services"]["Web"]["pre_start"]) == 2


@pytest.mark.parametrize(
    ("services", "message"),
    [
        ("a: {image: x, pre_start: [per_replica: true]}", "per_replica is not supported"),
        ("a: {image: x, pre_start: [ports: [80]]}", "unknown key"),
        ("a: {image: x, pre_start: [go]}", "mapping"),
        ("a: {image: x, pre_start: [{}]}, a-pre-start-1: {image: x}", "becomes the job a-pre-start-1"),
        ("a: {image: x, depends_on: [a-pre-start-1]}, a-pre-start-1: {image: x}", "reserved for a pre_start hook of a"),
        ("a: {image: x, environment: 1, pre_start: [{}]}", "environment"),
    ],
)
def test_an_invalid_hook_gives_one_error(services: str, message: str) -> None:
    with pytest.raises(ComposeErrors, match=message) as raised:
        services_of(f"services: {{{services}}}")
    assert len(raised.value.errors) == 1


def test_a_hook_merges_container_keys_over_those_of_its_service() -> None:
    hook = "{cap_add: [CHOWN], dns: !reset null, volumes: ['/a:/a'], mem_limit: 64m}"
    keys = (
        "cap_add: [KILL], dns: 1.1.1.1, volumes: ['/a:/a:ro'], extra_hosts: [a=1.2.3.4], labels: [traefik.enable=true]"
    )
    job = services_of(f"services:\n web: {{image: x, {keys}, pre_start: [{hook}]}}")["web-pre-start-1"]
    assert (job.cap_add, job.dns, job.extra_hosts, job.labels) == (("CHOWN", "KILL"), (), ("a:1.2.3.4",), ())
    assert (job.mounts[0].read_only, job.resources.limit_memory_bytes) == (False, 64 << 20)


@pytest.mark.parametrize("key", ["user", "working_dir", "entrypoint"])
def test_a_hook_must_choose_what_versions_of_compose_disagree_on(key: str) -> None:
    with pytest.raises(ComposeErrors, match=f"Set {key} in the hook"):
        services_of(f"services:\n web: {{image: x, {key}: /a, pre_start: [{{command: a}}]}}")
