"""Checks that one mistake in a Compose file causes one error, without follow-up errors."""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from gary.compose import ComposeErrors, load
from tests.gary.compose.judge import write
from tests.gary.compose.test_errors import HERE, errors_of

INTERLOCKED = yaml.safe_load("""
x-gary: {same_everywhere: [shared, /mnt/nfs]}
services:
  web:
    image: x
    networks: {inner: {ipv4_address: 172.20.0.5}}
    ports: [{target: 80, published: 80, mode: ingress}]
    x-gary: {entries: [node.labels.edge == yes]}
    volumes: ["shared:/s", {type: bind, source: /mnt/nfs, target: /n}]
    secrets: [password]
    configs: [{source: settings, target: /c}]
    depends_on: {init: {condition: service_completed_successfully}}
    mac_address: "02:42:ac:11:00:02"
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
  init: {restart: "no", build: {platforms: [linux/amd64]}, platform: linux/amd64}
  job: {build: {additional_contexts: {base: "service:init"}}}
  db: {image: x, container_name: pg, volumes: ["data:/d"], deploy: {mode: global}}
  side: {image: x, network_mode: "container:pg", volumes_from: [db], deploy: {mode: global}}
  plain: {command: sleep 1, x-gary: {runtime: process}, network_mode: host}
  debug: {image: x, profiles: [dev], depends_on: [tools]}
  tools: {image: x, profiles: [dev]}
networks: {inner: {ipam: {config: [{subnet: 172.20.0.0/24}]}}}
volumes: {shared: {name: nfs}, data: {}}
secrets: {password: {environment: PASSWORD}}
configs: {settings: {content: a}}
""")


def with_each_value_replaced(document: Any, wrong: object) -> Iterator[Any]:
    keys = document if isinstance(document, dict) else range(len(document)) if isinstance(document, list) else ()
    for key in keys:
        for value in (wrong, *with_each_value_replaced(document[key], wrong)):
            changed = copy.copy(document)
            changed[key] = value
            yield changed


def _errors(document: object) -> list[str]:
    try:
        load(HERE, {}, text=json.dumps(document))
    except ComposeErrors as wrong:
        return list(map(str, wrong.errors))
    return []


@pytest.mark.long
@pytest.mark.parametrize("wrong", ["?!", [["x"]], "${UNSET:?}"])
def test_one_invalid_value_causes_at_most_one_error_at_any_key(wrong: object) -> None:
    assert not _errors(INTERLOCKED)
    assert [errors for errors in map(_errors, with_each_value_replaced(INTERLOCKED, wrong)) if errors[1:]] == []


def test_a_public_subnet_is_not_also_reported_as_missing() -> None:
    (error,) = errors_of("""
services: {app: {image: x, networks: {inner: {ipv4_address: 172.40.0.5}}}}
networks: {inner: {ipam: {config: [{subnet: 172.40.0.0/24}]}}}
""")
    assert "must be within one of 10.0.0.0/8" in error.reason


def test_a_range_that_overlaps_another_is_one_error() -> None:
    assert len(errors_of("services: {app: {image: x, ports: ['1-50:1-50', '1-50:101-150']}}")) == 1


def test_variables_of_a_broken_env_file_are_neither_reported_as_missing_nor_quoted(tmp_path: Path) -> None:
    write(
        tmp_path, {".env": "TAG=x${7hunter2}", "compose.yaml": "services: {app: {image: 'x:${TAG}', user: '${TAG:?}'}}"}
    )
    with pytest.raises(ComposeErrors) as raised:
        load(tmp_path / "compose.yaml", {})
    (error,) = raised.value.errors
    assert (Path(error.file).name, "hunter2" in str(error)) == (".env", False)
