"""A deploy applies the proxies of Docker's client, and refuses the settings that name only Docker's IP range."""

import json

import pytest

from tests.gary.cli.support import DEPLOYED, gary

VERSION = {"version": "0.19.0", "protocol": 1, "node": "a", "name": "a", "cluster": "", "network_range": "10.128.0.0/9"}
TRUSTING = "set_real_ip_from 172.16.0.0/12;\n"


@pytest.fixture
def deploy(agent, commands, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    commands.answers = {"version": VERSION, "deploy": DEPLOYED}

    def run(keys, files=(), top=""):
        for name, text in dict(files).items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        (file := tmp_path / "compose.yaml").write_text(f"name: shop\nservices:\n  web: {{image: x, {keys}}}\n{top}")
        return gary(agent, "deploy", file, "--detach")

    return run


@pytest.mark.parametrize(
    ("keys", "files", "top", "place"),
    [
        ("environment: {TRUSTED: 172.16.0.0/12}", {}, "", "the variable TRUSTED"),
        ("environment: {TRUSTED: 172.18.0.0/16, OTHER: 10.0.0.0/8}", {}, "", "the variable TRUSTED"),
        ("environment: {TRUSTED: '172.16.0.0/255.240.0.0,10.0.0.0/24'}", {}, "", "the variable TRUSTED"),
        ("environment: {MYSQL_ROOT_HOST: 172.%}", {}, "", "the variable MYSQL_ROOT_HOST"),
        ("env_file: app.env", {"app.env": "ALLOW=172.16.0.0/12"}, "", "the variable ALLOW"),
        ("command: --trust=172.16.0.0/12", {}, "", "its command"),
        ("labels: {sourcerange: 172.16.0.0/12}", {}, "", "the label sourcerange"),
        ("configs: [c]", {}, "configs: {c: {content: 172.16.0.0/12}}", "the config c"),
        ("secrets: [s]", {"s": TRUSTING}, "secrets: {s: {file: s}}", "the secret s"),
        ("volumes: ['./conf:/c:ro']", {"conf/d/a": TRUSTING + "# 10.0.0.0/8"}, "", "the file ./conf/d/a"),
        ("volumes: ['./a.conf:/c']", {"a.conf": TRUSTING}, "", "the file ./a.conf"),
    ],
)
def test_a_setting_with_only_dockers_range_is_refused(deploy, commands, keys, files, top, place):
    result = deploy(keys, files, top)
    told = " ".join(result.stderr.split())
    assert (result.exit_code, "deploy" in dict(commands.asked)) == (2, False)
    assert f"web: {place} names Docker's IP range" in told
    assert "add 10.128.0.0/9 there" in told
    assert "172." not in told
    assert deploy(keys + ", x-gary: {check_ranges: false}", files, top).exit_code == 0


@pytest.mark.parametrize(
    ("keys", "files", "top"),
    [
        ("environment: {TRUSTED: 172.16.0.0/12 10.128.0.0/9}", {}, ""),
        ("environment: {TRUSTED_0: 172.16.0.0/12, TRUSTED_1: 10.0.0.0/8}", {}, ""),
        (
            "environment: {LAN: 172.20.5.0/24 192.168.0.0/16 172.16.0.0/16, HOST: 172.17.0.1, V: 1.172.17.0.0/16}",
            {},
            "",
        ),
        ("command: 172.16.0.0/12", {}, "networks: {default: {ipam: {config: [{subnet: 172.28.0.0/16}]}}}"),
        ("volumes: ['./conf:/c:ro']", {"conf/a": f"# {TRUSTING}", "conf/README.md": TRUSTING}, ""),
    ],
)
def test_a_range_that_stays_true_or_means_something_else_is_deployed(deploy, keys, files, top):
    assert deploy(keys, files, top).exit_code == 0


def test_a_cluster_inside_the_named_range_needs_no_edit(deploy, commands):
    commands.answers["version"] = {**VERSION, "network_range": "172.24.0.0/13"}
    assert deploy("command: 172.16.0.0/12").exit_code == 0


def test_containers_get_the_clients_proxies_unless_they_set_their_own(deploy, commands):
    proxies = {"default": {"httpProxy": "http://proxy:3128", "noProxy": "db"}, "tcp://other": {"ftpProxy": "x"}}
    assert deploy("environment: {NO_PROXY: own}", {"config.json": json.dumps({"proxies": proxies})}).exit_code == 0
    assert dict(dict(commands.asked)["deploy"]["spec"]["services"]["web"]["environment"]) == {
        "HTTP_PROXY": "http://proxy:3128",
        "http_proxy": "http://proxy:3128",
        "NO_PROXY": "own",
        "no_proxy": "db",
    }


def test_invalid_proxies_are_refused(deploy):
    result = deploy("", {"config.json": '{"proxies": {"default": {"httpProxy": 1}}}'})
    assert (result.exit_code, "invalid proxies" in result.stderr) == (2, True)
