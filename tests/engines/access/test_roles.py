"""A journey through ``docs/operating/ci.md`` with a real ``sshd``, and an account that can open only the key socket."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.access.test_ssh import PATIENCE_S, Scene
from tests.engines.engines import IMAGE
from tests.engines.namespaces import address
from tests.engines.networked import Inside, answering, anywhere, reaches, service
from tests.engines.releases import PRESENT
from tests.engines.sshd import GUEST, ssh_user

pytestmark = pytest.mark.engine

GUIDE = (Path(__file__).parents[3] / "docs/operating/ci.md").read_text()
GRANTING, DEPLOYING = re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL)
GUEST_GROUP = "65534"
ADMIN, JOB = "ssh://root@h1", f"ssh://{GUEST}@h2"


@pytest.fixture(scope="module")
def scene(shared_hosts):
    first, second, bare, laptop, *_ = shared_hosts.hosts
    (limits,) = re.findall(r"```text\nMatch User ci\n(.*?)```", GUIDE, re.DOTALL)
    with ssh_user() as ssh, tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as servers:
        Path(home, "tmp").mkdir()
        (ssh.directory / "gary-ci.conf").write_text(f"Match User {GUEST}\n{limits}")
        shared_hosts.start_agents(2)
        for host in (first, second):
            sockets = ssh.directory / f"{host.name}-sockets"
            host.agent.stop()
            (host.agent.directory / "agent.sock").symlink_to(sockets / "agent.sock")
            host.agent.start(arguments=["--socket-path", f"{sockets}/agent.sock", "--key-socket-group", GUEST_GROUP])
            host.machine.run(["ln", "-s", str(sockets), "/run/gary"])
            servers.callback(host.machine.run, ["rm", "/run/gary"])
            servers.enter_context(ssh.serving(host, settings=f"Include {ssh.directory}/gary-ci.conf"))
        yield Scene(shared_hosts, ssh, Path(home), first, second, bare, laptop)
        shared_hosts.reset()  # The agents' sockets are in the directory of ssh.


def shell(scene, script, directory, **variables):
    function = f'gary() {{ PYTHONPATH={PRESENT.directory} {PRESENT.python} -m gary "$@"; }}'
    prefix = ("sh", "-ec", f"{function}; cd {directory}; {script}", "-")
    return subprocess.run(scene.command(prefix=prefix, **variables), capture_output=True, text=True, timeout=120)


def test_the_account_has_no_shell_and_reaches_no_port(scene):
    def ssh(*words):
        command = scene.laptop.machine.entering(["ssh", *words], scene.ssh.environment)
        return subprocess.run(command, capture_output=True, text=True, input="", timeout=PATIENCE_S)

    assert ssh("root@h2", "echo in").stdout == "in\n"
    assert not ssh(f"{GUEST}@h2", "echo in").stdout
    port = f"{address(scene.second.number)}:22"
    assert "SSH-2.0" in ssh("-W", port, "root@h2").stdout
    assert "administratively prohibited" in ssh("-W", port, f"{GUEST}@h2").stderr
    refused = scene.gary("-H", JOB, "invite")
    assert (refused.exit_code, "needs the agent's own socket" in refused.talk) == (5, True)


@dataclass(frozen=True)
class Job:
    """A CI job with the guide's limited key, and its checkout of the application ``shop``."""

    scene: Scene
    project: Path

    @property
    def variables(self):
        return {"GARY_HOST": JOB, "GARY_OPERATOR_KEY": str(self.scene.home / "ci.key")}

    def gary(self, *words, **more):
        return self.scene.gary(*words, **self.variables, **more)

    def succeeds(self, *words):
        return self.scene.succeeds(*words, **self.variables)

    def write(self, version, **more):
        build = {"network": "none", "dockerfile_inline": f"FROM {IMAGE}\nRUN echo {version} > /page"}
        web = {"build": build, "command": ["sleep", "100000"], "stop_signal": "KILL", "secrets": ["token"], **more}
        file = {"name": "shop", "services": {"web": web}, "secrets": {"token": {"external": True}}}
        file["volumes"] = {"db_data": {}, "invoices": {}}
        (self.scene.laptop.machine.outside(self.project) / "compose.yaml").write_text(json.dumps(file))

    def run(self, version, **more):
        """Run the guide's script for a new version."""
        self.write(version, **more)
        secrets = {"OPERATOR_KEY": (self.scene.home / "ci.key").read_text(), "TMPDIR": str(self.scene.home)}
        return shell(self.scene, DEPLOYING, self.project, GARY_HOST=JOB, **secrets)


@pytest.fixture(scope="module")
def job(scene):
    scene.succeeds("-H", ADMIN, "secret", "set", "token", stdin="hidden")
    with scene.cluster.own_directories() as project:
        job = Job(scene, project)
        job.write("one")
        done = shell(scene, f"gary deploy; {GRANTING}", project, GARY_HOST=ADMIN)
        assert "now has access to shop with the role deploy until" in done.stdout, done
        key_file = scene.home / "ci.key"
        key_file.touch(0o600)
        key_file.write_text((scene.laptop.machine.outside(project) / "ci.key").read_text())
        yield job


def test_a_job_deploys_and_runs_commands_with_its_limited_key(job):
    assert (done := job.run("two")).returncode == 0, done
    assert job.succeeds("exec", "shop/web", "cat", "/page", "/run/secrets/token") == "two\nhidden"


def test_a_job_cannot_change_a_secret_or_remove_its_application(job):
    assert job.gary("secret", "set", "token", stdin="other").exit_code == 5
    assert job.gary("remove", "shop").exit_code == 5


@pytest.mark.soak
def test_a_job_mounts_its_own_volumes_but_neither_those_of_others_nor_the_host(scene, job):
    planted = anywhere("sh", "-c", "echo planted > /data/x; exec sleep 100000") | {"volumes": ["invoices:/data"]}
    volumes = {"invoices": {"name": "shop_invoices"}}
    billing = {"name": "billing", "services": {"db": planted | {"deploy": {"mode": "global"}}}, "volumes": volumes}
    scene.cluster.deploy(scene.first, billing)
    assert (done := job.run("two", volumes=["db_data:/data"])).returncode == 0, done
    job.write("two", volumes=["invoices:/data"])
    assert shell(scene, "gary deploy --detach", job.project, **job.variables).returncode == 0
    scene.cluster.eventually(
        lambda: "is not this application's" in " ".join(job.gary("status", "shop").output.split()),
        PATIENCE_S,
        "the host refuses the volume",
    )
    assert (done := job.run("two", volumes=["db_data:/data"])).returncode == 0, done
    assert "would have host access (the service mounts /)" in job.run("three", volumes=["/:/host"]).stderr


@pytest.mark.soak
def test_the_history_the_events_and_the_grants_name_the_key(scene, job):
    assert (done := job.run("four")).returncode == 0, done
    assert job.succeeds("run", "shop/web", "cat", "/page") == job.succeeds("exec", "shop/web", "cat", "/page")
    key = job.succeeds("key").strip()
    assert key[:8] in job.succeeds("history", "shop")
    assert f"the key {key} on h2 ran a command in web/1" in " ".join(job.succeeds("events", "shop").split())
    assert re.search(rf"shop +{key} +deploy +\S", scene.succeeds("-H", ADMIN, "grant", "--list"))


def test_the_dashboard_shows_the_application_of_the_key(scene, job):
    # The other commands check that their own temporary directory is empty.
    command = scene.command("dashboard", **job.variables, TMPDIR=str(scene.home))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dashboard:
        try:
            view = ["curl", "-s", "--noproxy", "*", dashboard.stdout.readline().strip() + "view/"]
            scene.cluster.eventually(lambda: "shop" in scene.laptop.machine.run(view), PATIENCE_S, "it shows shop")
        finally:
            dashboard.terminate()


def test_a_revocation_ends_the_jobs_session_and_its_access(scene, job):
    key, variables = job.succeeds("key").strip(), job.variables | {"TMPDIR": str(scene.home)}
    command = scene.command("exec", "shop/web", "--", "sh", "-c", "echo in; sleep 600", **variables)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as session:
        assert session.stdout.readline() == b"in\n"
        scene.succeeds("-H", ADMIN, "grant", "shop", key, "--revoke", "--with-shared")
        assert session.wait(PATIENCE_S) != 0
    refused = job.gary("logs", "shop")
    assert (refused.exit_code, " --role view' on" in refused.talk) == (5, True)


def test_a_job_creates_and_removes_a_preview_as_the_guide_says(scene, job):
    guide = (Path(__file__).parents[3] / "docs/operating/previews.md").read_text()
    granting, deploying, removing = re.findall(r"```sh\n(.*?)```", guide, re.DOTALL)
    (directory := scene.home / "preview").mkdir()
    (directory / "compose.yaml").write_text(re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL)[0])
    (directory / "Dockerfile").write_text(f'FROM {IMAGE}\nSTOPSIGNAL SIGKILL\nCMD ["sleep", "100000"]\n')
    done = shell(scene, f"gary network create proxy; {granting}", directory, GARY_HOST=ADMIN)
    assert "now has access to its own applications shop-pr-*" in done.stdout, done
    variables = {"GARY_HOST": JOB, "GARY_OPERATOR_KEY": str(directory / "previews.key"), "PR": "12"}
    done = shell(scene, f"{deploying}\n{removing}", directory, **variables)
    assert re.search(r"to delete on h\d: shop-pr-12_uploads", done.stderr), done
    assert "removed shop-pr-12 and the listed data" in done.stdout, done
    assert not any("shop-pr" in host.docker("volume", "ls") for host in (scene.first, scene.second))
    assert scene.gary("remove", "shop", "--volumes", "--yes", **variables).exit_code == 5


BROADCAST = """
import ctypes, os, socket, sys
def made_in(namespace):
    assert ctypes.CDLL(None).setns(os.open(namespace, os.O_RDONLY), 0) == 0
    return socket.socket(type=socket.SOCK_DGRAM)
receiver, *senders = map(made_in, sys.argv[2:])
receiver.bind(("", 5353))
receiver.settimeout(10)
for number, sender in enumerate(senders):
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    sender.sendto(b"%d" % number, (sys.argv[1], 5353))
print(receiver.recv(8).decode())
"""
"""Prints the index of the first sender whose broadcast arrives. Takes the address and the network namespaces."""


def test_in_the_proxys_network_a_preview_exchanges_traffic_only_with_the_proxy_and_itself(scene, job):
    """Each application has a service on each host. The previous test has granted the pattern."""
    cluster, hosts, directory = scene.cluster, {"one": scene.first, "two": scene.second}, scene.home / "preview"

    def file(name, prefix):
        services = {prefix + each: service(host, *answering("echo ok")) for each, host in hosts.items()}
        return {"name": name, "services": services, "networks": {"default": {"name": "proxy"}}}

    production = file("site", "web")
    production["services"]["gate"] = production["services"]["webone"] | {"x-gary": {"docker_socket": "cluster"}}
    scene.succeeds("-H", ADMIN, "deploy", str(cluster.write(production)))
    variables = {"GARY_HOST": JOB, "GARY_OPERATOR_KEY": str(directory / "previews.key")}
    scene.succeeds("deploy", str(cluster.write(file("shop-pr-13", "pr"))), **variables)
    sites = {f"site_web{each}": Inside(host, f"web{each}/1") for each, host in hosts.items()}
    previews = {f"shop-pr-13_pr{each}": Inside(host, f"pr{each}/1") for each, host in hosts.items()}
    proxy, everyone = Inside(scene.first, "gate/1"), sites | previews
    targets = {address: name for name, each in everyone.items() for address in (name, each.address)}
    for target in targets:  # A name leads to the virtual address.
        reaches(cluster, proxy, target, "ok")
    for name, asker in everyone.items():
        reaches(cluster, asker, "site_gate", "ok")
        script = f"for to in {' '.join(targets)}; do [ -z $(timeout 5 nc $to 80 </dev/null) ] || echo $to; done"
        expected = [address for address, target in targets.items() if (target in sites) == (name in sites)]
        assert asker.run("sh", "-c", script).split() == expected, name

    namespaces = [str(each.network) for each in (sites["site_webone"], previews["shop-pr-13_prone"], proxy)]
    command = [sys.executable, "-c", BROADCAST, str(proxy.range.broadcast_address), *namespaces]
    assert subprocess.check_output(command, text=True) == "1\n"


def test_a_preview_has_its_limits_and_cannot_lower_its_oom_score_below_productions(scene, job):
    (container,) = (each for each in scene.first.running() if each.slot == "prone/1")
    config = scene.first.engine.ask("GET", f"/containers/{container.id}/json")["HostConfig"]
    assert (config["Memory"], config["PidsLimit"]) == (512 * 2**20, 512)
    lowering = "{ echo -1 > /proc/1/oom_score_adj; } 2>/dev/null; cat /proc/1/oom_score_adj"
    assert scene.first.docker("exec", container.id, "sh", "-c", lowering).strip() == "1000"
