"""Previews come and go through a key with a grant for a pattern, and leave the hosts as they were."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from gary.spec.host_data import APPLICATIONS_DIRECTORY
from tests.engines.access.test_ssh import Scene
from tests.engines.engines import IMAGE
from tests.engines.hosts import in_parallel
from tests.engines.networked import anywhere
from tests.engines.sshd import ssh_user

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PREVIEWS = int(os.environ.get("GARY_TEST_PREVIEWS", "50"))
AT_ONCE = 5
WRITES = ("sh", "-c", "date > /data/written; exec sleep 100000")


@pytest.fixture
def scene(hosts):
    first, second, third, laptop, *_ = hosts.hosts
    with ssh_user() as ssh, tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as servers:
        Path(home, "tmp").mkdir()
        for host in (first, second, third):
            (directory := Path(home, host.name)).mkdir()
            servers.enter_context(host.having(directory, Path("/var/lib")))
        hosts.start_agents(3)
        sockets = ssh.directory / "sockets"
        first.agent.stop()
        (first.agent.directory / "agent.sock").symlink_to(sockets / "agent.sock")
        first.agent.start(arguments=["--socket-path", f"{sockets}/agent.sock", "--key-socket-group", "65534"])
        first.machine.run(["ln", "-s", str(sockets), "/run/gary"])
        servers.callback(first.machine.run, ["rm", "/run/gary"])
        servers.enter_context(ssh.serving(first))
        yield Scene(hosts, ssh, Path(home), first, second, third, laptop)
        hosts.reset()  # The agent's sockets are in the directory of ssh.


def compose_file(number):
    """Each preview has a private network and a volume. Every fifth is replicated, built, or has uploads."""
    web, db = anywhere("sleep", "100000"), anywhere(*WRITES) | {"volumes": ["data:/data", "/anonymous"]}
    web["x-gary"] = {"domain": f"pr-{number}.preview.example.com", "port": 80}
    match number % 5:
        case 0:
            db["x-gary"] = {"replicate": {"every": "10s"}}
        case 1:
            del web["image"]
            web["build"] = {"network": "none", "dockerfile_inline": f"FROM {IMAGE}\nRUN echo {number} > /page"}
        case 2:
            web["volumes"] = ["./large:/large:ro", "./written:/written"]
    return {"services": {"web": web, "db": db}, "volumes": {"data": {}}}


def traces(host):
    """Return what Gary could leave on a host, without the counters that change by themselves."""

    def output(*command):
        return host.machine.run(command)

    state, directories = host.machine.outside(host.agent.directory), host.machine.outside(Path(APPLICATIONS_DIRECTORY))
    files = (path.relative_to(state) for path in state.rglob("*") if len(path.relative_to(state).parts) > 1)
    loops = (path.read_text().strip() for path in Path("/sys/block").glob("loop*/loop/backing_file"))
    # One rule lists the addresses that the host had when the agent started. Only those that it has lost are left over.
    own = set(re.findall(r"inet ([\d.]+)", output("ip", "address")))
    rules = re.sub(
        r"daddr \{ (.*) \} goto large",
        lambda found: str(sorted(set(found[1].split(", ")) - own)),
        output("nft", "--stateless", "list", "ruleset"),
    )
    return {
        "containers": sorted(host.docker("ps", "--all", "--format", "{{.Names}}").split()),
        "volumes": sorted(host.docker("volume", "ls", "--quiet").split()),
        "images": sorted(host.docker("images", "--all", "--format", "{{.Repository}}:{{.Tag}}").split()),
        "networks": sorted(host.docker("network", "ls", "--format", "{{.Name}}").split()),
        "links": sorted(re.findall(r"^\d+: ([^:@]+)", output("ip", "link"), re.MULTILINE)),
        "files": sorted(str(path) for path in files if path.parts[0] != "past"),
        "owners of logs and samples besides shop": range(1, len(list(state.glob("past/*.*")))),
        "directories": sorted(path.name for path in directories.glob("*")),
        "loop devices": sorted(path for path in loops if str(host.agent.directory) in path),
        "rules": sorted(line.strip() for line in rules.splitlines()),
    }


def test_fifty_previews_leave_disks_loop_devices_and_firewall_rules_as_before(scene):
    cluster, servers, away = scene.cluster, scene.cluster.hosts[:3], scene.bare
    key = {"GARY_OPERATOR_KEY": str(scene.home / "previews.key"), "GARY_HOST": "ssh://root@h1/run/gary/keys.sock"}
    web = anywhere(*WRITES) | {"volumes": ["data:/data"], "x-gary": {"domain": "shop.example.com", "port": 80}}
    everywhere = anywhere("sleep", "100000") | {"deploy": {"mode": "global"}, "networks": ["default", "proxy"]}
    production = {"name": "shop", "services": {"web": web, "all": everywhere}, "volumes": {"data": {}}}
    cluster.deploy(scene.first, production | {"networks": {"proxy": {"name": "proxy"}}})
    credential = scene.succeeds("key", "shop-pr-*", **key).strip()
    scene.first.agent.gary("grant", "shop-pr-*", credential, "--domain", "*.preview.example.com")

    def gary(*words):
        done = subprocess.run(scene.command(*words, **key), capture_output=True, text=True, timeout=180)
        assert done.returncode == 0, done

    def deploy(number):
        (project := scene.home / f"pr-{number}").mkdir()
        (project / "compose.yaml").write_text(json.dumps(compose_file(number)))
        (project / "large").write_bytes(os.urandom(300_000))
        (project / "written").mkdir()
        (project / "written/file").write_text("uploaded")
        gary("deploy", str(project / "compose.yaml"), "--name", f"shop-pr-{number}")

    def remove(number):
        gary("remove", f"shop-pr-{number}", "--volumes", "--yes")

    before = in_parallel(traces, servers)
    for start in range(0, PREVIEWS, AT_ONCE):
        in_parallel(deploy, numbers := range(start, start + AT_ONCE))
        if is_last := start + AT_ONCE >= PREVIEWS:
            away.agent.kill()
            cluster.eventually(lambda: cluster.sees(scene.first, servers[:2]), 60.0, "the third agent is down")
        in_parallel(remove, numbers)
        if is_last:
            away.agent.start()
        print(f"{start + AT_ONCE} previews have come and gone", flush=True)

    def differences():
        pairs = zip(servers, before, in_parallel(traces, servers), strict=True)
        changed = ((host.name, kind, set(old[kind]) ^ set(new[kind])) for host, old, new in pairs for kind in old)
        return [each for each in changed if each[2]]

    with contextlib.suppress(AssertionError):  # The next line shows what is left.
        cluster.eventually(lambda: not differences(), 30.0, "the hosts are as before")
    assert not (left := differences()), "\n".join(map(str, left))
    assert scene.first.agent.gary("status", "shop")["state"] == "whole"
