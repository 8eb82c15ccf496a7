"""A journey of ``gary --host`` with a real ``ssh`` and ``sshd``, from a host that has an engine but no agent."""

from __future__ import annotations

import contextlib
import json
import os
import pty
import re
import select
import shlex
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.agents import CLI_TIMEOUT_S, CommandResult
from tests.engines.compose_projects import compose, service, shop, under_compose, write
from tests.engines.databases import POSTGRESQL
from tests.engines.engines import IMAGE, image_archive, request
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import address, run
from tests.engines.releases import PRESENT
from tests.engines.requirement import backup_tools, postgresql, require_btrfs
from tests.engines.sshd import GUEST, PASSWORD, Ssh, ssh_user

pytestmark = pytest.mark.engine

PATIENCE_S = 30.0
NO_FORWARDING_PORT = 2222
NO_COMMANDS_PORT = NO_FORWARDING_PORT + 1
SOCKET = "/run/gary/agent.sock"


@dataclass
class Scene:
    """Agents on ``first`` and ``second``, and sshd on those and on ``bare``. The user works on ``laptop``."""

    cluster: Cluster
    ssh: Ssh
    home: Path
    first: Host
    second: Host
    bare: Host
    laptop: Host
    earlier: frozenset[int] = frozenset()
    """The laptop's processes from before these tests. Other tests have used it as a host."""

    def command(self, *words: str, prefix: tuple[str, ...] = (), **variables: str) -> list[str]:
        environment = {
            "GARY_OPERATOR_KEY": str(self.home / "laptop.key"),
            "TMPDIR": str(self.home / "tmp"),
            **self.laptop.agent.docker_environment,
            **self.ssh.environment,
            **variables,
        }
        return self.laptop.machine.entering([*prefix, *PRESENT.command(*words)], environment)

    def gary(self, *words: str, stdin: str = "", **variables: str) -> CommandResult:
        """Run a command on the laptop, without a terminal, and check that it leaves nothing behind."""
        done = subprocess.run(
            self.command(*words, **variables),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=CLI_TIMEOUT_S,
            start_new_session=True,
        )
        assert not list((self.home / "tmp").glob("gary-*"))
        return CommandResult(done.returncode, done.stdout, done.stderr)

    def succeeds(self, *words: str, stdin: str = "", **variables: str) -> str:
        done = self.gary(*words, stdin=stdin, **variables)
        assert done.exit_code == 0, done
        return done.output

    def processes(self, program: str) -> list[int]:
        """Return the laptop's processes whose program name starts with ``program``."""
        found = []
        for pid in set(self.laptop.machine.processes()) - self.earlier:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
                if Path(f"/proc/{pid}/comm").read_text().startswith(program):
                    found.append(pid)
        return found

    def eventually_clean(self, *, masters: int = 0) -> None:
        def is_clean() -> bool:
            return len(self.processes("ssh")) == masters and not list((self.home / "tmp").glob("gary-*"))

        self.cluster.eventually(is_clean, PATIENCE_S, "ssh and its directory are gone")

    @contextlib.contextmanager
    def at_terminal(self, *words: str) -> Iterator[Terminal]:
        """Start a command on the laptop in the foreground of a new terminal. Its stdin is a pipe.

        A shell stays in the terminal after the command, so that the end of the session kills no leftover process.
        """
        keyboard, line = pty.openpty()
        script = 'trap : INT; "$@"; echo "exit code $?"; exec sleep 600'
        prefix = ("env", "--default-signal", "setsid", "sh", "-c", f": <> {os.ttyname(line)}; {script}", "sh")
        with subprocess.Popen(
            self.command(*words, prefix=prefix), stdin=subprocess.PIPE, stdout=line, stderr=line
        ) as process:
            try:
                yield Terminal(process, keyboard)
            finally:
                os.close(line)
                os.close(keyboard)  # The hangup ends the session.


@dataclass
class Terminal:
    process: subprocess.Popen[bytes]
    keyboard: int
    unread: str = ""

    def expect(self, text: str) -> str:
        """Wait for ``text``, and return the output before it."""
        while text not in self.unread:
            assert select.select([self.keyboard], [], [], PATIENCE_S)[0], f"no {text!r} in: {self.unread}"
            self.unread += os.read(self.keyboard, 65_536).decode(errors="replace")
        before, _, self.unread = self.unread.partition(text)
        return before

    def type(self, text: str) -> None:
        os.write(self.keyboard, text.encode())


@pytest.fixture(scope="module")
def shared(shared_hosts: Cluster) -> Iterator[Scene]:
    first, second, bare, laptop, *_ = shared_hosts.hosts
    with ssh_user() as ssh, tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as servers:
        Path(home, "tmp").mkdir()
        shared_hosts.start_agents(2)
        # The first host has its socket at the standard path, and only root may open it.
        first.machine.run(["sh", "-ec", f"mkdir -p /run/gary; ln -sf {first.agent.directory}/agent.sock {SOCKET}"])
        servers.callback(first.machine.run, ["rm", "-r", "/run/gary"])
        for host in (first, second, bare):
            servers.enter_context(ssh.serving(host, settings="KexAlgorithms curve25519-sha256"))
        servers.enter_context(ssh.serving(first, NO_FORWARDING_PORT, "AllowStreamLocalForwarding no"))
        servers.enter_context(ssh.serving(first, NO_COMMANDS_PORT, "DisableForwarding yes\nForceCommand /bin/false"))
        yield Scene(shared_hosts, ssh, Path(home), first, second, bare, laptop, frozenset(laptop.machine.processes()))


@pytest.fixture
def scene(shared: Scene) -> Scene:
    shared.ssh.configure("")
    return shared


def url(host: Host, user: str = "root") -> str:
    return f"ssh://{user}@{host.name}{host.agent.directory}/agent.sock"


def test_a_laptop_deploys_its_own_files_and_another_key_gets_access_with_the_printed_command(scene: Scene) -> None:
    first, second, dead = scene.first, scene.second, scene.cluster.hosts[4]
    web = {
        "build": {"network": "none", "dockerfile_inline": f"FROM {IMAGE}\nRUN echo built > /page"},
        "command": ["sleep", "100000"],
        "stop_signal": "KILL",
        "secrets": ["local", "token"],
        "volumes": ["./site:/site:ro"],
        "networks": ["proxy"],
        "deploy": {"placement": {"constraints": ["node.hostname == h1"]}},
    }
    secrets = {"local": {"file": "local"}, "token": {"external": True}}
    file = {"name": "shop", "x-gary": {"resilience": 1}, "services": {"web": web}, "secrets": secrets}
    scene.succeeds("-H", "ssh://h1", "secret", "set", "token", stdin="piped\n")
    with scene.cluster.own_directories() as project:
        own = scene.laptop.machine.outside(project)
        (own / "site").mkdir()
        (own / "site" / "index").write_text("mounted\n")
        (own / "local").write_text("local\n")
        (own / "compose.yaml").write_text(json.dumps({**file, "networks": {"proxy": {"name": "proxy"}}}))
        deploy = ("deploy", str(project / "compose.yaml"))

        dead.cut()
        done = scene.gary(*deploy, GARY_HOST=f"ssh://{address(dead.number)},ssh://h3, ssh://h1")
        assert done.exit_code == 0, done
        assert done.talk.count("trying the next host") == 2
        assert "uploaded shop-web" in done.talk
        assert len(first.running()) == 1
        paths = ("/page", "/site/index", "/run/secrets/local", "/run/secrets/token")
        # The laptop's key works through a node that is not a member.
        read = scene.succeeds("-H", url(second), "exec", "-i", "shop/web", "--", "cat", *paths, "-", stdin="typed")
        assert read.split() == ["built", "mounted", "local", "piped", "typed"]

        other = {"GARY_OPERATOR_KEY": str(scene.home / "other.key")}
        refused = scene.gary("-H", url(second), *deploy, "--no-build", **other)
        assert refused.exit_code == 5, refused
        (printed,) = re.findall(r"'gary (.*?)' on h1;", refused.talk)
        granted = first.agent.run(*shlex.split(printed))
        assert granted.output.splitlines()[1:] == ["  granted: the secret token", "  granted: the network proxy"]
        assert "nothing to change" in scene.succeeds("-H", url(second), *deploy, "--no-build", **other)


@pytest.mark.parametrize(
    ("host", "settings", "expected"),
    [
        ("ssh://stranger@h1", "", ["Permission denied", "authorized_keys", "ssh stranger@h1 true"]),
        ("ssh://h1", "UserKnownHostsFile /dev/null", ["Host key verification failed", "known_hosts"]),
        ("ssh://h1:23", "", ["Connection refused", "ssh -p 23 h1 true"]),
        (f"ssh://h1:{NO_COMMANDS_PORT}", "", ["sshd cannot open", "AllowStreamLocalForwarding"]),
        ("ssh://h3", "", [f"no agent is listening on {SOCKET}", "systemctl start gary"]),
        ("as guest", "", [f"the user {GUEST} has no permission", "log in as root"]),
        ("ssh://h1", "Nonsense yes", ["Bad configuration option: nonsense"]),
    ],
)
def test_a_failure_to_connect_names_its_cause_and_a_fix(
    scene: Scene, host: str, settings: str, expected: list[str]
) -> None:
    scene.ssh.configure(settings)
    done = scene.gary("--host", url(scene.first, GUEST) if host == "as guest" else host, "nodes")
    assert done.exit_code == 3, done
    assert [text for text in expected if text not in done.talk] == [], done.talk


@pytest.mark.soak
def test_a_server_that_forwards_no_socket_is_used_through_commands(scene: Scene) -> None:
    host, text = ("-H", f"ssh://h1:{NO_FORWARDING_PORT}"), "x" * 1_000_000
    web = {"image": IMAGE, "command": ["sleep", "100000"], "stop_signal": "KILL"}
    (file := scene.home / "relayed.yaml").write_text(json.dumps({"name": "relayed", "services": {"web": web}}))
    scene.succeeds(*host, "deploy", str(file))
    assert scene.succeeds(*host, "exec", "-i", "relayed/web", "--", "cat", stdin=text) == text
    with scene.at_terminal(*host, "events", "-f") as terminal:
        terminal.expect("relayed")
        terminal.type("\x03")
        assert "Traceback" not in terminal.expect("exit code")
        scene.eventually_clean()
    scene.succeeds(*host, "remove", "relayed")


@pytest.mark.soak
def test_a_host_whose_agent_hangs_is_skipped(scene: Scene) -> None:
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(scene.home / "silent.sock"))
        silent.listen()
        done = scene.gary("-H", f"ssh://h3{scene.home}/silent.sock", "-H", "ssh://h1", "version", "--json")
    assert (done.json()["name"], "did not respond within 3 s" in done.talk) == ("h1", True)


def test_a_context_never_uses_a_host_outside_its_cluster(scene: Scene, tmp_path: Path) -> None:
    def gary(*words: str) -> CommandResult:
        return scene.gary("--context", "shop", *words, XDG_CONFIG_HOME=str(tmp_path))

    def remember(*hosts: str, **more: object) -> None:
        file.write_text(json.dumps({"current": "", "contexts": {"shop": hosts}, **more}))

    (file := tmp_path / "gary/contexts.json").parent.mkdir()
    scene.bare.agent.start()
    try:
        remember(url(scene.bare), "ssh://h1/nonexistent.sock")
        assert "is not in the cluster of the context shop" in gary("version").talk
        remember(url(scene.bare), "ssh://h1")
        version = gary("version", "--json").json()
        assert (version["name"], json.loads(file.read_text())["clusters"]) == ("h1", {"shop": version["cluster"]})
        remember(url(scene.bare), clusters={"shop": version["cluster"]})
        refused = gary("deploy", str(scene.cluster.write({"name": "db", "services": {"db": {"image": IMAGE}}})))
        assert (refused.exit_code, "gary setup --context shop" in refused.talk) == (3, True)
        remember(url(scene.bare))
        assert gary("ps", "--json").json()["deployments"] == []
    finally:
        scene.bare.agent.stop()


def test_doctor_checks_the_host_and_never_the_laptop(scene: Scene) -> None:
    findings = scene.gary("-H", "ssh://h3", "doctor", "--json").json()["findings"]
    assert [(finding["check"], finding["verdict"]) for finding in findings] == [("agent", "problem")]
    assert "the agent responds at ssh://h1" in scene.gary("-H", "ssh://h1", "doctor", "--verbose").output


def test_ssh_prompts_on_the_terminal_and_leaves_stdin_to_the_command(scene: Scene, tmp_path: Path) -> None:
    scene.ssh.configure(
        f"Host h1\nProxyJump {GUEST}@h3\nHost h3\nPubkeyAuthentication no\nUserKnownHostsFile {tmp_path}/known"
    )
    with scene.at_terminal("-H", "ssh://h1", "secret", "set", "typed") as terminal:
        assert terminal.process.stdin is not None
        terminal.process.stdin.write(b"value")
        terminal.process.stdin.close()
        terminal.expect("continue connecting")
        terminal.type("yes\n")
        terminal.expect("password:")
        time.sleep(1.2)  # Longer than the delay of progress messages.
        assert not select.select([terminal.keyboard], [], [], 0)[0], "nothing is printed into the prompt"
        terminal.type(f"{PASSWORD}\n")
        assert "created secret typed" in terminal.expect("exit code 0")
    assert "already has this value" in scene.first.agent.run("secret", "set", "typed", stdin="value").output
    with scene.at_terminal("-H", "ssh://h1", "nodes") as terminal:
        terminal.expect("password:")
        terminal.type("\x03")
        terminal.expect("exit code 130")
        scene.eventually_clean()


def test_ssh_survives_ctrl_c_but_not_the_command(scene: Scene) -> None:
    with scene.at_terminal("-H", "ssh://h1", "events", "-f") as terminal:
        terminal.expect("h2")
        (gary,), (ssh,) = scene.processes("python"), scene.processes("ssh")
        (directory,) = (scene.home / "tmp").glob("gary-*")
        assert directory.stat().st_mode & 0o777 == 0o700
        os.kill(gary, signal.SIGSTOP)  # Like a command that is still busy after Ctrl-C.
        terminal.type("\x03")
        terminal.expect("^C")
        assert request(directory / "0.sock", "GET", "/v1/version")[0] == 200
        assert scene.processes("ssh") == [ssh]
        os.kill(gary, signal.SIGKILL)
        scene.eventually_clean()


@pytest.mark.soak
def test_the_users_control_master_is_used_and_left_as_it_was(scene: Scene) -> None:
    sharing = (
        f"ControlMaster auto\nControlPersist 60\nControlPath {scene.home}/master-%n\nLocalForward 8022 localhost:22"
    )
    scene.ssh.configure(sharing)
    assert scene.succeeds("complete", "--", "-H", "ssh://h1", "expel", "").split() == ["h1", "h2"]
    scene.eventually_clean()

    def ssh(arguments: str) -> None:
        run(scene.laptop.machine.entering(["sh", "-c", f"ssh {arguments} >/dev/null 2>&1"], scene.ssh.environment))

    ssh("h1 true")
    try:
        scene.ssh.configure(f"{sharing}\nPubkeyAuthentication no")  # A new login would fail.
        with scene.at_terminal("-H", "ssh://h1", "events", "-f") as terminal:
            terminal.expect("h2")
            (gary,) = scene.processes("python")
            os.kill(gary, signal.SIGKILL)
            terminal.expect("exit code")
        assert "no agent is listening" in scene.gary("-H", "ssh://h1/missing", "nodes").talk
        scene.eventually_clean(masters=1)
        assert str(scene.home / "tmp") not in scene.laptop.machine.run(["cat", "/proc/net/unix"])
        assert ":8022" in scene.laptop.machine.run(["ss", "--listening", "--tcp", "--numeric"]), "the user's forward"
    finally:
        ssh("-O exit h1")
    scene.eventually_clean()


@pytest.mark.soak
def test_a_lost_connection_is_made_again(scene: Scene) -> None:
    scene.succeeds("-H", "ssh://h1", "network", "create", "watched")
    with scene.at_terminal("-H", "ssh://h1", "status", "watched", "--watch", "--json") as terminal:
        terminal.expect("watched")
        (lost,) = scene.processes("ssh")
        os.kill(lost, signal.SIGKILL)
        scene.first.agent.gary("grant", "watched", f"{'1' * 64}:{'2' * 32}")
        terminal.expect("1" * 64)
        terminal.type("\x03")
        terminal.expect("exit code")
    scene.eventually_clean()


@pytest.mark.soak
def test_a_laptop_backs_up_and_restores_with_its_own_secret_file(scene: Scene) -> None:
    backup_tools()
    with scene.cluster.own_directories() as project:
        own, repository = scene.laptop.machine.outside(project), str(project / "repository")
        db = {
            "image": IMAGE,
            "command": ["sleep", "100000"],
            "stop_signal": "KILL",
            "volumes": ["data:/data"],
            "deploy": {"placement": {"constraints": ["node.hostname == h1"]}},
        }
        file = {
            "name": "notes",
            "x-gary": {"backup": {"repository": repository, "secret": "backup"}},
            "services": {"db": db},
            "volumes": {"data": {}},
            "secrets": {"backup": {"file": "backup.env"}},
        }
        (own / "compose.yaml").write_text(json.dumps(file))
        (own / "backup.env").write_text("RESTIC_PASSWORD=secret\n")
        scene.first.machine.outside(Path(repository)).mkdir()

        def gary(*words: str) -> str:
            return scene.succeeds(*words, GARY_HOST="ssh://h1")

        gary("deploy", str(project / "compose.yaml"))
        gary("exec", "notes/db", "--", "sh", "-c", "echo saved > /data/note")
        gary("backup", "notes")
        gary("exec", "notes/db", "--", "rm", "/data/note")
        gary("restore", "notes", "--repository", repository, "--secret-file", str(project / "backup.env"))
        assert gary("exec", "notes/db", "--", "cat", "/data/note") == "saved\n"
        gary("remove", "notes")


@pytest.mark.soak
def test_a_laptop_takes_over_a_project_of_compose_and_gives_its_replicated_data_back(scene: Scene) -> None:
    require_btrfs()
    home, file = scene.second, shop(db=service(volumes=["data:/named", "./files:/relative"])) | {"name": "blog"}
    with scene.cluster.own_directories() as project:
        path = write(home, project, file)
        compose(home, path, "up", "--detach")
        checkout = write(scene.laptop, project / "checkout", file)
        scene.first.agent.gary(
            "grant", "--cluster", scene.succeeds("-H", "ssh://h1", "key", "--cluster").strip(), "--role", "admin"
        )

        scene.succeeds("-H", "ssh://h1", "deploy", checkout, "--take-over")
        assert under_compose(home) == []
        write(scene.laptop, project / "checkout", file | {"x-gary": {"replicate": True}})
        scene.succeeds("-H", "ssh://h1", "deploy", checkout)
        scene.succeeds("-H", "ssh://h1", "remove", "blog")
        assert f"On {home.name}," in scene.succeeds("-H", "ssh://h1", "export-data", "blog")

        compose(home, path, "up", "--detach")
        starts = [home.docker("exec", "blog-db-1", "cat", f"{each}/starts").split() for each in ("/named", "/relative")]
        assert list(map(len, starts)) == [4, 4]
        compose(home, path, "down")


@pytest.mark.soak
def test_a_laptop_migrates_dumps_and_queries_postgresql_through_a_host_that_is_no_member(scene: Scene) -> None:
    programs = Path(postgresql()[0]).parent
    scene.first.engine.import_image(image_archive(*postgresql(), str(programs / "pg_dump")), "postgres:1")
    db = {
        "image": "postgres:1",
        "command": ["sh", "-c", POSTGRESQL],
        "environment": {"PATH": f"{programs}:/bin:/usr/bin", "PGUSER": "nobody", "PGDATABASE": "postgres"},
        "healthcheck": {"test": "psql -h 127.0.0.1 -c 'SELECT 1'", "interval": "1s", "retries": 30},
        "stop_signal": "INT",
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": ["node.hostname == h1"]}},
    }
    file = {"name": "bank", "x-gary": {"resilience": 1}, "services": {"db": db}, "volumes": {"data": {}}}
    scene.succeeds("-H", "ssh://h1", "deploy", str(scene.cluster.write(file)))

    def gary(*words: str, stdin: str = "") -> str:
        return scene.succeeds("-H", url(scene.second), *words, stdin=stdin)

    rows = "CREATE TABLE t AS SELECT md5(n::text) FROM generate_series(1, 100000) n"
    gary("run", "bank/db", "--", "psql", "-h", "db", "-c", rows)
    dump = gary("exec", "bank/db", "--", "pg_dump", "-h", "/tmp", "--clean")
    gary("exec", "bank/db", "--", "psql", "-h", "/tmp", "-c", "DELETE FROM t")
    gary("exec", "bank/db", "-i", "--", "psql", "-h", "/tmp", "-v", "ON_ERROR_STOP=1", stdin=dump)
    gary("cp", "bank/db:/data/pg_hba.conf", str(scene.home))
    assert (scene.home / "pg_hba.conf").read_text().endswith("host all all all trust\n")

    with scene.at_terminal("-H", url(scene.second), "port-forward", "bank/db", "15432:5432") as terminal:
        terminal.expect("forwarding 127.0.0.1:15432 to port 5432 of db/1 on h1")
        count = [
            str(programs / "psql"),
            "postgresql://nobody@127.0.0.1:15432/postgres",
            "-Atc",
            "SELECT count(*) FROM t",
        ]
        assert scene.laptop.machine.run(count) == "100000\n"
        gary("remove", "bank")
        terminal.expect("exit code 1")
    scene.eventually_clean()


@pytest.mark.soak
def test_the_dashboard_switches_to_the_next_host_when_its_own_is_cut_off(scene: Scene) -> None:
    with scene.at_terminal("-H", f"{url(scene.second)},ssh://h1", "dashboard") as terminal:
        view = terminal.expect("Open this address").strip() + "view/"

        def page() -> tuple[str, bool]:
            answer = json.loads(scene.laptop.machine.run(["curl", "-s", "--noproxy", "*", view]))
            return answer["from"], bool(answer["stale"])

        scene.cluster.eventually(lambda: page() == ("h2", False), PATIENCE_S, "the page comes from the first host")
        scene.second.cut()
        try:
            scene.cluster.eventually(lambda: page()[1], PATIENCE_S, "the page is stale")
            scene.cluster.eventually(lambda: page() == ("h1", False), PATIENCE_S, "it comes from the next host")
        finally:
            scene.second.restore()
        terminal.type("\x03")
        terminal.expect("exit code")
    scene.eventually_clean()
