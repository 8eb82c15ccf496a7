"""Tests of the agent's entry point, which skips some imports: the agent must still work, and report startup errors.

Each test uses its own process, because imports cannot be undone.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from gary.config import AgentConfig, encode

REPOSITORY = Path(__file__).parents[3]


def _run_in_agent_process(code: str, **variables: str) -> str:
    """Run ``code`` in a new process after ``launch.load()``, and return its output."""
    loading = "import sys; from gary.daemon import launch; launch.load(); "
    result = subprocess.run(
        [sys.executable, "-W", "error", "-c", loading + code],
        env=os.environ | variables,
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@pytest.mark.long
def test_metrics_can_be_scraped_from_a_loaded_agent() -> None:
    code = (
        "from gary.api.metric_registry import Metrics; metrics = Metrics(); "
        "metrics.add_counters('api', lambda: {'requests': 3}); "
        "print([line for line in metrics.render().decode().splitlines() if line.startswith('gary_')])"
    )
    assert _run_in_agent_process(code) == "['gary_api_requests_total 3.0']"


@pytest.mark.long
@pytest.mark.parametrize("given", [{}, {"FROZENLIST_NO_EXTENSIONS": ""}])
def test_child_processes_of_the_agent_inherit_the_original_environment(given: dict[str, str]) -> None:
    code = "import os; print(os.environ.get('FROZENLIST_NO_EXTENSIONS', 'unset'))"
    assert _run_in_agent_process(code, **given) == (given.get("FROZENLIST_NO_EXTENSIONS", "unset"))


@pytest.mark.long
@pytest.mark.parametrize(("has_links", "parsed"), [(True, 0), (False, 1)])
def test_an_extension_can_verify_servers_although_no_ca_is_parsed_in_advance(tmp_path, has_links, parsed):
    bundle, key = tmp_path / "ca-certificates.crt", tmp_path / "key"
    request = ["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=localhost", "-out", bundle, "-keyout", key]
    subprocess.run(["openssl", *request], capture_output=True, check=True)
    if has_links:
        subprocess.run(["openssl", "rehash", tmp_path], capture_output=True, check=True)
    code = f"""
import asyncio, os, ssl, aiohttp

async def answer(reader, writer):
    await reader.readuntil(b"\\r\\n\\r\\n")
    writer.write(b"HTTP/1.1 204 No Content\\r\\n\\r\\n")
    writer.close()

async def main():
    print(aiohttp.connector._SSL_CONTEXT_VERIFIED.cert_store_stats()["x509"], os.environ["SSL_CERT_FILE"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain({str(bundle)!r}, {str(key)!r})
    async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context) as server:
        url = "https://127.0.0.1:%d/" % server.sockets[0].getsockname()[1]
        async with aiohttp.ClientSession() as session, session.get(url, server_hostname="localhost") as response:
            print(response.status)

asyncio.run(main())
"""
    output = _run_in_agent_process(code, SSL_CERT_FILE=str(bundle), SSL_CERT_DIR=str(tmp_path))
    assert output.split() == [str(parsed), str(bundle), "204"]


def test_an_invalid_configuration_argument_exits_with_a_hint() -> None:
    result = subprocess.run(
        [sys.executable, "-m", "gary.daemon.launch", "nonsense"],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 2
    assert "start the agent with 'gary agent'" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize("setting", [{"runtimes": ("nomad",)}, {"transport": "pigeons"}])
def test_an_agent_reports_a_runtime_or_transport_that_is_not_installed(tmp_path: Path, setting: dict[str, Any]) -> None:
    config = AgentConfig(tmp_path, **setting)
    result = subprocess.run(
        [sys.executable, "-m", "gary.daemon.launch", encode(config)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 1
    assert re.fullmatch("error: .*installed.*\n", result.stderr)
