"""A journey through ``gary exec``, ``gary cp`` and ``gary port-forward``.

``web`` runs on h2, and h1 is the other member. Unless a test says otherwise, the user works on h3, which is no member.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import signal
import socket
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.engines.applications import application
from tests.engines.dockers import INSTALLED, Docker, also_on
from tests.engines.hosts import Cluster, Host
from tests.engines.streams import TIMEOUT_S, Terminal, User, read_until, recording
from tests.interrupts import interrupt

pytestmark = [pytest.mark.engine, also_on(INSTALLED)]

BINARY = random.Random(1).randbytes(5 * 2**20)


@dataclass(frozen=True)
class Shop:
    cluster: Cluster
    member: Host
    runner: Host
    user: User

    def inside(self, script: str) -> str:
        """Run a script in the container with Docker."""
        (container,) = self.runner.running()
        return self.runner.docker("exec", container.id, "sh", "-c", script)

    def wait_until_gone(self, command: str) -> None:
        self.cluster.eventually(lambda: command not in self.inside("ps"), TIMEOUT_S, f"{command} has ended")


@pytest.fixture(scope="module")
def shop(shared_hosts: Cluster, docker: Docker, tmp_path_factory: pytest.TempPathFactory) -> Shop:
    member, runner, outsider = shared_hosts.start_agents(3, docker=docker, arguments=["--decline", "privileged"])
    key_file = tmp_path_factory.mktemp("operator") / "key"
    file = application(1, constraints=("node.hostname == h2",))
    file["services"]["web"] |= {"network_mode": "none", "init": False}
    User(member, key_file).output("deploy", shared_hosts.write({**file, "x-gary": {"resilience": 2}}))
    assert not outsider.agent.ask("/v1/deployments")["deployments"]
    return Shop(shared_hosts, member, runner, User(outsider, key_file))


def test_pipes_are_binary_safe_and_separate_and_the_exit_code_is_the_commands(shop: Shop) -> None:
    done = shop.user.run("exec", "shop/web", "-i", "--", "sh", "-c", "cat; echo ended >&2; exit 42", stdin=BINARY)
    assert (done.returncode, done.stderr) == (42, b"ended\n")
    assert done.stdout == BINARY


def test_dockers_flags_work_through_a_member_and_on_the_replicas_own_host(shop: Shop) -> None:
    for host in (shop.member, shop.runner):
        flags = ("-e", "WORD=a b", "-w", "/data", "-Tu", "nobody")
        script = 'echo "$WORD" $PWD $(id -un); head -c 2'
        output = replace(shop.user, host=host).output("exec", *flags, "shop/web/1", "sh", "-c", script, stdin=BINARY)
        assert output == b"a b /data nobody\n" + BINARY[:2]
    shop.user.output("exec", "-d", "web", "sh", "-c", "sleep 0.2; touch /tmp/detached")
    shop.cluster.eventually(lambda: "detached" in shop.inside("ls /tmp"), TIMEOUT_S, "the detached command has run")


@pytest.mark.parametrize(("program", "exit_code"), [("missing", 127), ("/etc/passwd", 126)])
def test_a_command_that_cannot_start_is_reported_on_stderr(shop: Shop, program: str, exit_code: int) -> None:
    done = shop.user.run("exec", "shop/web", program)
    assert (done.returncode, done.stdout) == (exit_code, b"")
    assert program.encode() in done.stderr


def test_a_node_that_declines_privileged_containers_refuses_privileged_commands(shop: Shop) -> None:
    done = shop.user.run("exec", "--privileged", "shop/web", "true")
    assert done.returncode == 5
    assert b"h2 declines privileged" in done.stderr


def test_a_terminal_passes_on_its_size_and_keys_and_is_restored(shop: Shop) -> None:
    with contextlib.closing(Terminal(31, 101)) as terminal:
        before = terminal.mode()
        with shop.user.start("exec", "shop/web", "-it", "--", "sh", **terminal.options) as gary:
            terminal.expect(b"# ")
            # As one job. The shell's own loop would continue if Ctrl-C reached a command that is just exiting.
            terminal.type(b"sh -c 'while sleep 0.1; do stty size; done'\r")
            terminal.expect(b"31 101")
            terminal.resize(40, 120)
            terminal.expect(b"40 120")
            terminal.type(b"\x03")
            terminal.expect(b"# ")
            terminal.type(b"exit 3\r")
            assert gary.wait(TIMEOUT_S) == 3
        assert terminal.mode() == before
        with shop.user.start("exec", "-it", "shop/web", "sh", "-c", "echo on; sleep 701", **terminal.options) as gary:
            terminal.expect(b"on")
            assert terminal.mode() != before
            interrupt(gary, signal.SIGTERM)
            assert gary.wait(TIMEOUT_S) == 128 + signal.SIGTERM
        assert terminal.mode() == before
    shop.wait_until_gone("sleep 701")


def test_ctrl_c_reaches_the_command(shop: Shop) -> None:
    with shop.user.start("exec", "shop/web", "sh", "-c", "trap 'exit 9' INT; echo on; sleep 702") as gary:
        read_until(gary.stdout.fileno(), b"on")
        interrupt(gary)
        assert gary.wait(TIMEOUT_S) == 9


def test_a_command_whose_client_dies_is_hung_up_before_its_input_ends(shop: Shop) -> None:
    with shop.user.start("exec", "-i", "shop/web", "sh", "-c", "echo on; read line; touch /tmp/complete") as gary:
        read_until(gary.stdout.fileno(), b"on")
        gary.kill()
        shop.wait_until_gone("read line")
    assert "complete" not in shop.inside("ls /tmp")


def test_files_are_copied_both_ways_by_dockers_rules(shop: Shop, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    (tree / "inner").mkdir(parents=True)
    (tree / "inner" / "binary").write_bytes(BINARY)
    (tree / "inner" / "binary").chmod(0o640)
    os.chown(tree / "inner" / "binary", 12, 34)
    os.link(tree / "inner" / "binary", tree / "same")
    (tree / "link").symlink_to("inner")
    shop.user.output("cp", tree, "shop/web:/data/new")
    shop.user.output("cp", "-a", f"{tree}/link/.", "shop/web:/tmp")
    assert shop.inside("stat -c '%u:%g %a %h' /data/new/same /tmp/binary") == "0:0 640 2\n12:34 640 1\n"

    shop.user.output("cp", "shop/web:/data/new", tmp_path)
    assert (tmp_path / "new" / "link").readlink() == Path("inner")
    assert (tmp_path / "new" / "same").samefile(tmp_path / "new" / "inner" / "binary")
    shop.user.output("cp", "-L", "shop/web:/data/new/link", tmp_path / "followed")
    assert (tmp_path / "followed" / "binary").read_bytes() == BINARY

    shop.user.output("cp", "-", "shop/web:/tmp", stdin=shop.user.output("cp", "shop/web:/data/new/.", "-"))
    assert shop.inside("cmp /tmp/inner/binary /tmp/binary && echo equal") == "equal\n"
    assert shop.user.run("cp", "shop/web:/missing", tmp_path).returncode == 4


def test_many_connections_reach_a_port_on_the_containers_loopback(shop: Shop) -> None:
    (container,) = shop.runner.running()
    shop.runner.docker("exec", "-d", container.id, "httpd", "-f", "-p", "127.0.0.1:80", "-h", "/etc")
    shop.cluster.eventually(lambda: "127.0.0.1:80" in shop.inside("netstat -ltn"), TIMEOUT_S, "httpd listens")
    with shop.user.start("port-forward", "shop/web", ":80", ":81") as gary, contextlib.ExitStack() as stack:
        served, closed = map(int, re.findall(rb"127.0.0.1:(\d+)", read_until(gary.stdout.fileno(), b"port 81")))
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", served), TIMEOUT_S)) for _ in range(20)]
        for sock in reversed(sockets):
            sock.sendall(b"GET /passwd HTTP/1.0\r\n\r\n")
            sock.shutdown(socket.SHUT_WR)
            assert b"root:x:0:0" in stack.enter_context(sock.makefile("rb")).read()
        with pytest.raises(ConnectionResetError), socket.create_connection(("127.0.0.1", closed), TIMEOUT_S) as sock:
            sock.recv(1)
        read_until(gary.stderr.fileno(), b"port 81 of the container: Connection refused")


def test_the_relaying_node_sees_only_ciphertext(shop: Shop, tmp_path: Path) -> None:
    word = "a-word-for-members-only"
    with recording(shop.user.host.agent.socket, tmp_path / "socket") as seen:
        user = replace(shop.user, socket_path=tmp_path / "socket")
        assert user.output("exec", "-i", "shop/web", "sed", f"s/^/{word}/", stdin=word.encode()).count(b"only") == 2
    assert b"/courier/" in seen
    assert word.encode() not in seen


def test_revoking_a_key_ends_its_stream_and_no_other(shop: Shop, tmp_path) -> None:
    guest = replace(shop.user, key_file=tmp_path / "key")
    assert guest.run("exec", "shop/web", "true").returncode == 5
    credential = guest.output("key", "shop").decode().strip()
    shop.user.output("grant", "shop", credential)
    with (
        shop.user.start("exec", "-i", "shop/web", "cat") as staying,
        guest.start("exec", "shop/web", "sh", "-c", "echo on; sleep 703") as revoked,
    ):
        read_until(revoked.stdout.fileno(), b"on")
        shop.user.output("grant", "shop", "--revoke", credential)
        assert revoked.wait(TIMEOUT_S) == 1
        assert b"was revoked" in revoked.stderr.read()
        assert staying.communicate(b"still here", TIMEOUT_S) == (b"still here", b"")
    shop.wait_until_gone("sleep 703")


def test_the_event_has_the_key_but_no_arguments(shop: Shop) -> None:
    shop.user.output("exec", "-e", "NAME=private", "shop/web", "echo", "private")
    events = [json.loads(line) for line in shop.user.output("events", "shop", "--json").splitlines()]
    key = shop.user.output("key").decode().strip()
    assert [event["message"] for event in events if event["kind"] == "exec"][-1] == (
        f"the key {key} on h3 ran a command in web/1"
    )
    assert not [host for host in shop.cluster.hosts[:3] if b"private" in host.agent.log.read_bytes()]


def test_a_stream_that_breaks_never_exits_0(shop: Shop) -> None:
    with shop.user.start("exec", "shop/web", "sh", "-c", "echo on; sleep 704") as gary:
        read_until(gary.stdout.fileno(), b"on")
        shop.runner.agent.kill()
        assert gary.wait(TIMEOUT_S) == 1
        assert b"may be incomplete" in gary.stderr.read()
    shop.wait_until_gone("sleep 704")
