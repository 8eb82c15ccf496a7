"""Gary supports or explains every key in the schema that the newest Compose has built in."""

from __future__ import annotations

import json
import re
from pathlib import Path

from gary.compose import keys
from tests.engines.requirement import newest_compose

SAME_RULES = {
    "services.*.pre_stop[]": keys.HOOK,
    "services.*.configs[]": keys.FILE,
    "services.*.build.secrets[]": keys.FILE,
    "services.*.gpus[]": keys.DEVICE_REQUEST,
}


def built_in_schema() -> dict:
    program = Path(newest_compose()).resolve().read_bytes()
    start = re.search(rb'\{\s*"\$schema": "[^"]+",\s*"\$?id": "compose_spec\.json"', program).start()
    return json.JSONDecoder().raw_decode(program[start : start + (1 << 20)].decode(errors="replace"))[0]


def alternatives(schema: dict, node: dict):
    yield node
    if "$ref" in node:
        _, section, name = node["$ref"].split("/")
        yield from alternatives(schema, schema[section][name])
    for part in (part for word in ("oneOf", "anyOf", "allOf") for part in node.get(word, ())):
        yield from alternatives(schema, part)


def keys_at(schema: dict, scope: str) -> set[str]:
    nodes = [schema]
    for step in re.findall(r"\[\]|[^.\[\]]+", scope):
        nodes = [child for node in nodes for each in alternatives(schema, node) for child in children(each, step)]
    return {key for node in nodes for each in alternatives(schema, node) for key in each.get("properties", ())}


def children(node: dict, step: str) -> list[dict]:
    if step == "*":
        return [child for pattern, child in node.get("patternProperties", {}).items() if pattern != "^x-"]
    return list(filter(None, [node.get("items") if step == "[]" else node.get("properties", {}).get(step)]))


def unknown_keys(schema: dict) -> list[str]:
    scopes = {scope: scope for scope in keys.KEYS} | SAME_RULES
    return sorted(
        f"{path}.{key}" for path, scope in scopes.items() for key in keys_at(schema, path) - {*keys.rules_in(scope)}
    )


def test_every_key_of_the_newest_compose_has_a_rule():
    schema = built_in_schema()
    assert {"image", "pre_start"} <= keys_at(schema, keys.SERVICE)
    assert "per_replica" in keys_at(schema, keys.PRE_START)
    assert unknown_keys(schema) == []
