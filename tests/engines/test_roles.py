"""Follows ``docs/operating/ci.md`` with a real ``sshd``, and an account that can open only the key socket."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from tests.engines.engines import IMAGE
from tests.engines.namespaces import address
from tests.engines.networked import anywhere
from tests.engines.releases import PRESENT
from tests.engines.sshd import GUEST, ssh_user
from tests.engines.test_ssh import PATIENCE_S, Scene

pytestmark = pytest.mark.engine

GUIDE = (Path(__file__).parents[2] / "docs/operating/ci.md").read_text()
GUEST_GROUP = "65534"
ADMIN, JOB = "ssh://root@h1", f"ssh://{GUEST}@h2"


@pytest.fixture(scope="module")
def scene(engines):
    if engines.is_used:
        engines.reset()
    engines.is_used = True
    first, second, bare, laptop, *_ = engines.hosts
    (limits,) = re.findall(r"```text\nMatch User ci\n(.*?)```", GUIDE, re.DOTALL)
    with ssh_user() as ssh, tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as servers:
        Path(home, "tmp").mkdir()
        (ssh.directory / "gary-ci.conf").write_text(f"Match User {GUEST}\n{limits}")
        engines.start_agents(2)
        for host in (first, second):
            sockets = ssh.directory / f"{host.name}-sockets"
            host.agent.stop()
            (host.agent.directory / "agent.sock").symlink_to(sockets / "agent.sock")
            host.agent.start(arguments=["--socket-path", f"{sockets}/agent.sock", "--key-socket-group", GUEST_GROUP])
            host.machine.run(["ln", "-s", str(sockets), "/run/gary"])
            servers.callback(host.machine.run, ["rm", "/run/gary"])
            servers.enter_context(ssh.serving(host, settings=f"Include {ssh.directory}/gary-ci.conf"))
        yield Scene(engines, ssh, Path(home), first, second, bare, laptop)
        engines.reset()
    engines.is_used = False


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


def test_a_job_deploys_with_a_limited_key_until_that_is_revoked(scene):
    granting, deploying = re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL)
    scene.succeeds("-H", ADMIN, "secret", "set", "token", stdin="hidden")
    with scene.cluster.own_directories() as project:
        own = scene.laptop.machine.outside(project)

        def write(version, **more):
            build = {"network": "none", "dockerfile_inline": f"FROM {IMAGE}\nRUN echo {version} > /page"}
            web = {"build": build, "command": ["sleep", "100000"], "stop_signal": "KILL", "secrets": ["token"], **more}
            file = {"name": "shop", "services": {"web": web}, "secrets": {"token": {"external": True}}}
            file["volumes"] = {"db_data": {}, "invoices": {}}
            (own / "compose.yaml").write_text(json.dumps(file))

        write("one")
        done = shell(scene, f"gary deploy; {granting}", project, GARY_HOST=ADMIN)
        assert "now has access to shop with the role deploy until" in done.stdout, done
        key_file = scene.home / "ci.key"
        key_file.touch(0o600)
        key_file.write_text((own / "ci.key").read_text())
        job = {"GARY_HOST": JOB, "GARY_OPERATOR_KEY": str(key_file)}
        key = scene.succeeds("key", **job).strip()

        def run_job():
            secrets = {"OPERATOR_KEY": key_file.read_text(), "TMPDIR": str(scene.home)}
            return shell(scene, deploying, project, GARY_HOST=JOB, **secrets)

        write("two")
        assert (done := run_job()).returncode == 0, done
        assert scene.succeeds("exec", "shop/web", "cat", "/page", "/run/secrets/token", **job) == "two\nhidden"
        assert scene.succeeds("run", "shop/web", "cat", "/page", **job) == "two\n"
        planted = anywhere("sh", "-c", "echo planted > /data/x; exec sleep 100000") | {"volumes": ["invoices:/data"]}
        volumes = {"invoices": {"name": "shop_invoices"}}
        billing = {"name": "billing", "services": {"db": planted | {"deploy": {"mode": "global"}}}, "volumes": volumes}
        scene.cluster.deploy(scene.first, billing)
        write("two", volumes=["db_data:/data"])
        assert (done := run_job()).returncode == 0, done
        write("two", volumes=["invoices:/data"])
        assert shell(scene, "gary deploy --detach", project, **job).returncode == 0
        scene.cluster.eventually(
            lambda: "is not this application's" in " ".join(scene.gary("status", "shop", **job).output.split()),
            PATIENCE_S,
            "the host refuses the volume",
        )
        write("two", volumes=["db_data:/data"])
        assert (done := run_job()).returncode == 0, done
        write("three", volumes=["/:/host"])
        assert "would have host access (the service mounts /)" in run_job().stderr
    assert scene.gary("secret", "set", "token", stdin="other", **job).exit_code == 5
    assert scene.gary("remove", "shop", **job).exit_code == 5
    assert key[:8] in scene.succeeds("history", "shop", **job)
    assert f"the key {key} on h2 ran a command in web/1" in " ".join(scene.succeeds("events", "shop", **job).split())
    assert re.search(rf"shop +{key} +deploy +\S", scene.succeeds("-H", ADMIN, "grant", "--list"))

    job["TMPDIR"] = str(scene.home)  # The other commands check that their own temporary directory is empty.
    with subprocess.Popen(scene.command("dashboard", **job), stdout=subprocess.PIPE, text=True) as dashboard:
        try:
            view = ["curl", "-s", "--noproxy", "*", dashboard.stdout.readline().strip() + "view/"]
            scene.cluster.eventually(lambda: "shop" in scene.laptop.machine.run(view), PATIENCE_S, "it shows shop")
        finally:
            dashboard.terminate()

    command = scene.command("exec", "shop/web", "--", "sh", "-c", "echo in; sleep 600", **job)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as session:
        assert session.stdout.readline() == b"in\n"
        scene.succeeds("-H", ADMIN, "grant", "shop", key, "--revoke", "--with-shared")
        began = time.monotonic()
        assert session.wait(PATIENCE_S) != 0
        print(f"the session ended {time.monotonic() - began:.2f} s after the revocation")
    refused = scene.gary("logs", "shop", **job)
    assert (refused.exit_code, " --role view' on" in refused.talk) == (5, True)
