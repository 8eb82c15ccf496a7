"""Tests that service settings which Gary only passes to the engine take effect inside the container."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from gary.runtime.testing import Bench, written
from gary.spec import Device, Ulimit
from tests.engines.engines import Engine
from tests.gary.runtime.docker.test_docker import bench_on

pytestmark = pytest.mark.engine


@pytest.fixture
async def bench(engine: Engine) -> AsyncIterator[Bench]:
    bench = bench_on(engine)
    yield bench
    await bench.clean()


@pytest.mark.parametrize("network_mode", ["bridge", "host", "none"])
async def test_a_container_has_the_hostname_and_dns_settings_of_its_service(bench: Bench, network_mode: str) -> None:
    runtime = bench.open()
    line = "hostname; cat /proc/sys/kernel/domainname /etc/hosts /etc/resolv.conf"
    request = bench.request(
        bench.shell(line),
        network_mode=network_mode,
        hostname="web-one",
        domainname="example.org",
        extra_hosts=("old:10.0.0.9", "six:::1", "node:host-gateway"),
        dns=("9.9.9.9",),
        dns_search=("a.org", "b.org"),
        dns_options=("ndots:2",),
    )
    output = (await written(runtime, await runtime.start(request)))["stdout"].decode()
    assert output.startswith("web-one\nexample.org\n")
    assert {"10.0.0.9\told", "::1\tsix", "nameserver 9.9.9.9", "search a.org b.org"} <= set(output.splitlines())


async def test_a_container_has_the_limits_and_settings_that_its_service_asks_for(bench: Bench) -> None:
    runtime = bench.open()
    line = (
        "test -t 1 && ulimit -n; cat /proc/sys/net/core/somaxconn; ls /dev/modem; id -G; grep NoNew /proc/self/status"
    )
    request = bench.request(
        bench.shell(line),
        network_mode="bridge",
        log_driver="json-file",
        log_options=(("max-size", "1m"),),
        ulimits=(Ulimit("nofile", 512, 1024),),
        security_opt=("no-new-privileges:true",),
        sysctls=(("net.core.somaxconn", "1234"),),
        devices=(Device("/dev/null", "/dev/modem", "rw"),),
        group_add=("44",),
        tty=True,
        stdin_open=True,
        engine_runtime="runc",
        pid_mode="host",
        ipc_mode="private",
    )
    limit, backlog, device, groups, privileges = (
        (await written(runtime, await runtime.start(request)))["stdout"].decode().splitlines()
    )
    assert (limit, backlog, device) == ("512", "1234", "/dev/modem")
    assert "44" in groups.split()
    assert privileges.split() == ["NoNewPrivs:", "1"]
