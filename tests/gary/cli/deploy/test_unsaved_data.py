"""Tests of the warnings about programs whose defaults keep data only in memory."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.deploy.unsaved_data import unsaved_data_warnings
from gary.compose import Source, read
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, gary

REDIS = "image: 'redis:7', volumes: ['data:/data']"
CONFIGURED = "image: redis, command: redis-server /etc/r.conf, volumes: ['data:/data', '{}:/etc/r.conf:ro']"
MOSQUITTO = "image: 'eclipse-mosquitto:2', volumes: ['data:/mosquitto/data', '{}']"
MOUNTED = MOSQUITTO.format("./config:/mosquitto/config:ro")
PERSISTENT = "persistence true\npersistence_location /mosquitto/data/\n"


def warnings(service: str, directory: Path = Path("/shop"), top: str = "") -> str:
    text = f"name: shop\nservices: {{db: {{{service}}}}}\nvolumes: {{data: {{}}}}\n{top}"
    return "\n".join(unsaved_data_warnings(read([Source(directory / "compose.yaml", text)], {}.get)))


@pytest.mark.parametrize(
    ("service", "fix"),
    [
        (REDIS, "set 'command: --appendonly yes'"),
        (REDIS.replace("redis:7", "mirror.example/library/redis"), "set 'command: --appendonly yes'"),
        (f"{REDIS}, command: redis-server --port 7000", "add '--appendonly yes' to its command"),
        (f"{REDIS}, command: [sh, -c, 'exec redis-server --requirepass \"$$WORD\"']", "to its command"),
        (f"{REDIS}, environment: {{REDIS_ARGS: --appendonly yes}}", "set 'command"),
        ("image: redis, command: --dir /db, volumes: ['./db:/db']", "to its command"),
        ("image: redis, x-gary: {replicate: true}", "set 'command: --appendonly yes'"),
        (REDIS.replace("redis:7", "valkey/valkey"), "to the variable VALKEY_EXTRA_FLAGS"),
        (REDIS.replace("redis:7", "redis/redis-stack"), "to the variable REDIS_ARGS"),
    ],
)
def test_a_default_redis_with_data_gets_the_setting_and_the_step_that_keeps_its_data(service: str, fix: str) -> None:
    first, _, then = warnings(service).partition("; then ")
    assert "redis-cli config set appendonly yes" in first
    assert fix in then


@pytest.mark.parametrize(
    "service",
    [
        "image: redis",
        "image: redis, tmpfs: /data",
        f"{REDIS}, x-gary: {{exclude_data: [/data]}}",
        f"{REDIS}, command: --appendonly yes",
        f"{REDIS}, command: [redis-server, --appendonly, 'no']",
        f"{REDIS}, command: [redis-server, --save, '']",
        f"{REDIS}, command: [sh, -c, 'redis-server --save 60 1']",
        f"{REDIS}, command: [sh, -c, 'redis-server --port 1 $$FLAGS']",
        f"{REDIS}, command: redis-server --maxmemory-policy allkeys-lru",
        f"{REDIS}, command: redis-sentinel /data/sentinel.conf",
        f"{REDIS}, command: redis-cli ping",
        f"{REDIS}, entrypoint: /start.sh",
        f"{REDIS}, build: .",
        CONFIGURED.format("/srv/r.conf"),
        CONFIGURED.format("./absent.conf"),
        REDIS.replace("redis:7", "bitnami/redis"),
        REDIS.replace("redis:7", "valkey/valkey") + ", environment: {VALKEY_EXTRA_FLAGS: --appendonly yes}",
        "image: eclipse-mosquitto",
        MOSQUITTO.format("/srv/config:/mosquitto/config"),
    ],
)
def test_a_cache_a_choice_of_the_user_or_unknown_settings_get_no_warning(service: str) -> None:
    assert warnings(service) == ""


def test_replication_of_the_whole_application_does_not_make_a_cache_data() -> None:
    assert warnings("image: redis", top="x-gary: {replicate: true}") == ""


@pytest.mark.parametrize(
    ("config", "warns"),
    [
        ("# appendonly yes\nappendonly no\nsave 900 1\nsave 300 10\nsave 60 10000\n", True),
        ("APPENDONLY yes\n", False),
        ('save ""\n', False),
        ("save 10 1\n", False),
        ("include /etc/more.conf\n", False),
    ],
)
def test_the_config_file_of_redis_is_read(tmp_path: Path, config: str, warns: bool) -> None:
    (tmp_path / "r.conf").write_text(config)
    as_config = f"{REDIS}, command: redis-server /r, configs: [r]"
    assert bool(warnings(CONFIGURED.format("./r.conf"), tmp_path)) is warns
    assert bool(warnings(as_config, tmp_path, "configs: {r: {file: r.conf}}")) is warns
    assert bool(warnings(as_config, tmp_path, f"configs: {{r: {{content: {json.dumps(config)}}}}}")) is warns


@pytest.mark.parametrize(
    ("config", "fix"),
    [
        ("listener 1883\n", "set 'persistence true', 'persistence_location /mosquitto/data/', 'autosave_interval 10'"),
        (PERSISTENT, "set 'autosave_interval 10'"),
        (f"{PERSISTENT}autosave_interval 1800\n", "set 'autosave_interval 10'"),
        (f"{PERSISTENT}autosave_interval 60\n", ""),
        ("persistence false\n", ""),
        ("plugin /usr/lib/mosquitto_persist_sqlite.so\nplugin /usr/lib/mosquitto_acl_file.so\n", ""),
        ("include_dir /mosquitto/config/conf.d\n", ""),
    ],
)
def test_mosquitto_gets_the_lines_that_its_config_file_lacks(tmp_path: Path, config: str, fix: str) -> None:
    (tmp_path / "config").mkdir()
    (tmp_path / "config/mosquitto.conf").write_text(config)
    assert warnings(MOUNTED, tmp_path).partition("; ")[2] == (fix and f"{fix} in /mosquitto/config/mosquitto.conf")
    assert ("also on its host" in warnings(MOUNTED.replace(":ro", ""), tmp_path)) is bool(fix)


def test_mosquitto_without_a_config_file_saves_nothing() -> None:
    assert "'persistence true'" in warnings("image: eclipse-mosquitto, volumes: ['data:/mosquitto/data']")


@given(st.sampled_from(["redis", "eclipse-mosquitto"]), st.lists(st.text('-c /.$"', max_size=4) | st.just("mosquitto")))
def test_any_command_gives_at_most_one_warning(image: str, words: list[str]) -> None:
    command = json.dumps(words).replace("$", "$$")
    assert "\n" not in warnings(f"image: {image}, command: {command}, volumes: ['./:/data']")


@pytest.mark.long
def test_the_plan_and_its_json_have_the_warning(agent: AgentDouble, commands: PreparedCommands, tmp_path: Path) -> None:
    commands.answers = {"deploy": DEPLOYED}
    (tmp_path / "app.yaml").write_text(f"name: shop\nservices: {{db: {{{REDIS}}}}}\nvolumes: {{data: {{}}}}")
    assert "warning: db saves as rarely" in gary(agent, "deploy", tmp_path / "app.yaml", "--dry-run").stderr
    (warning,) = json.loads(gary(agent, "deploy", tmp_path / "app.yaml", "--detach", "--json").stdout)["warnings"]
    assert "--appendonly yes" in warning
