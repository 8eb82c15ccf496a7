"""Where ``gary https`` puts the forwarders, and what ``gary doctor`` says about the proxy of each version."""

import os
import subprocess

import pytest
import yaml

from gary.cli.networks.https_file import ProxyOptions, compose_file
from gary.compose import load
from gary.core.commands.deploy.global_limit import MEMBERS_MAX
from gary.spec import Mode
from tests.gary.cli.support import DEPLOYED, a_status, gary


def services(address=None, nodes=3):
    return load(None, {}, text=compose_file(ProxyOptions(address), nodes), warn=pytest.fail).services


def test_a_cluster_that_is_too_large_for_a_global_service_gets_64_forwarders():
    assert services(nodes=MEMBERS_MAX)[0].mode is Mode.GLOBAL
    assert services(nodes=MEMBERS_MAX + 1)[0].replicas == 64


def test_without_a_terminal_the_proxy_gives_up_its_address_only_with_yes(agent, commands, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    status = a_status("whole", addresses=[{"address": "192.168.1.50", "claim": None}])
    network = {"name": "proxy", "key": "0" * 32, "services": [], "has_proxy": True, "domains": {}}
    commands.answers = {"nodes": {"nodes": []}, "status": status, "network": network, "deploy": DEPLOYED}
    result = gary(agent, "https", "--json")
    assert (result.exit_code, [op for op, _ in commands.given]) == (5, ["nodes", "status"])
    assert "https --address 192.168.1.50; to change it, add --yes" in result.output
    assert "will stop serving at 192.168.1.50" in gary(agent, "https", "--json", "--yes").stderr
    assert "deploy" in dict(commands.given)


@pytest.mark.parametrize(
    ("given", "loss"),
    [("", "stop running the command"), ("--claim {}", "stop using the DNS provider cloudflare")],
)
def test_a_forgotten_option_is_refused_with_the_command_that_keeps_it(agent, commands, tmp_path, given, loss):
    (file := tmp_path / "claim.yaml").write_text("services: {assign: {image: curl}}")
    addresses = [{"address": "203.0.113.10", "claim": "assign"}]
    status = a_status("whole", addresses=addresses, external_secrets=["acme_cloudflare", "api_token"])
    commands.answers = {"nodes": {"nodes": []}, "status": status}
    result = gary(agent, "https", "--json", "--address", "203.0.113.10", *given.format(file).split())
    assert (result.exit_code, loss in result.output) == (5, True)
    assert f"--address 203.0.113.10 --claim {file if given else 'FILE'} --dns cloudflare;" in result.output


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ("--address edge.example.com", "needs a command that claims it"),
        ("--claim two.yaml", "--claim needs --address"),
        ("--address edge.example.com --claim two.yaml", "expected one service"),
        ("--address edge.example.com --claim missing.yaml", "invalid --claim missing.yaml"),
        ("--dns a}b", "invalid --dns"),
    ],
)
def test_options_that_cannot_work_are_refused(agent, tmp_path, monkeypatch, given, reason):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "two.yaml").write_text("services: {a: {image: a}, b: {image: b}}")
    result = gary(agent, "https", "--print", *given.split())
    assert (result.exit_code, reason in result.output) == (2, True), result.output


def test_the_claim_command_and_the_provider_get_only_their_own_secrets(tmp_path):
    (file := tmp_path / "$my claim.yaml").write_text(
        "{services: {dns: {image: i, secrets: [key]}}, secrets: {key: {external: true}}}"
    )
    text = compose_file(ProxyOptions("edge.example.com", file, "cloudflare"))
    dns, forwarder, traefik = load(None, {}, text=text, warn=pytest.fail).services
    assert (forwarder.floating_addresses, forwarder.address_claim, dns.replicas) == (("edge.example.com",), "dns", 0)
    secrets = [[each.external for each in service.files if each.external] for service in (dns, forwarder, traefik)]
    assert secrets == [["key"], [], ["acme_cloudflare"]]
    assert [word.rpartition("acme.")[2] for word in traefik.command if "challenge" in word] == [
        "dnschallenge.provider=cloudflare"
    ]


def test_the_providers_settings_reach_traefik_as_they_are_written(tmp_path):
    written = '# A=no\n\nexport A="a b"\r\n B=$(id) `id` \\=\nleak\n=leak\nE F=leak\nC=\'"\'\nD=last=='
    (tmp_path / "acme").write_text(written, newline="")
    script = yaml.safe_load(compose_file(ProxyOptions(dns="any")))["configs"]["start"]["content"].replace("$$", "$")
    loop = script[script.index("while read") : script.index("/run/secrets/acme")] + "acme; env"
    done = subprocess.run(
        ["sh", "-c", loop], cwd=tmp_path, env={"PATH": os.defpath}, capture_output=True, text=True, check=True
    )
    found = sorted(line for line in done.stdout.splitlines() if line[1] == "=" and line[0] != "_")
    assert (found, done.stderr) == (["A=a b", "B=$(id) `id` \\=", 'C="', "D=last=="], "")
