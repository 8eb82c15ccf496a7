"""The order and the moves of ``gary setup --reboot``, its options, and its lock on a host."""

import subprocess
import time
from collections import Counter
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from gary.cli.app import app
from gary.cli.setup import root_shell
from gary.cli.setup.reboots.plan import Group, Workload, plan_round

HOSTS = "abcde"


def group(name, home, copies="", **more):
    return Group(name, frozenset({name}), home, frozenset(copies) - {home}, **more)


def plan(groups, hosts=HOSTS, chosen=None, refusal=lambda group, target: "", first=""):
    workloads = {host: Workload([each for each in groups if each.home == host]) for host in chosen or hosts}
    return plan_round(workloads, set(hosts), refusal, first)


def moves(turns):
    return [(move.group.name, move.to) for turn in turns for move in turn.moves]


@given(st.integers(2, 5), st.data())
def test_a_database_moves_twice_only_from_the_first_host_and_only_if_no_host_is_free(count, data):
    hosts = HOSTS[:count]
    places = data.draw(st.lists(st.tuples(st.sampled_from(hosts), st.sets(st.sampled_from(hosts))), max_size=8))
    groups = [group(str(index), *place) for index, place in enumerate(places)]
    turns, homes = plan(groups, hosts), {each.name: each.home for each in groups}
    assert sorted(turn.host for turn in turns) == list(hosts)
    for turn in turns:
        homes |= {move.group.name: move.to for move in turn.moves}
        assert turn.host not in homes.values()
    loads, counts = Counter(each.home for each in groups), Counter(name for name, _ in moves(turns))
    assert counts == {each.name: 1 + (each.home == turns[0].host) for each in groups}
    assert loads[turns[0].host] == min(loads[host] for host in hosts)


def test_the_order_lets_each_database_move_to_a_copy_that_it_has():
    turns = plan([group("one", "a", "b"), group("two", "b", "c")], "abc")
    assert ([turn.host for turn in turns], moves(turns)) == (["c", "b", "a"], [("two", "c"), ("one", "b")])


def test_a_host_that_does_not_reboot_is_a_safe_target():
    assert moves(plan([group("db", "a", "bc")], "abc", chosen="ab", first="a")) == [("db", "c")]


def test_databases_spread_over_the_safe_hosts():
    groups = [group(str(index), "a", "bc") for index in range(4)]
    assert Counter(target for _, target in moves(plan(groups, "abc"))) == {"b": 2, "c": 2}


def test_a_database_that_no_host_accepts_is_down_for_the_reason_of_the_best_host():
    *_, last = plan([group("db", "a", "c", fails_over=False)], "abc", refusal=lambda _, host: f"{host} is full")
    assert (last.moves, last.down) == ([], {"db": "c is full"})


@pytest.mark.parametrize(
    "options",
    [["--run", "true"], ["--reboot", "--run", " "], ["--reboot", "--upgrade"], ["--reboot", "--label", "a=b"]],
)
def test_options_that_do_not_fit_are_refused_before_any_login(options):
    result = CliRunner().invoke(app, ["setup", *options])
    assert (result.exit_code, "--reboot" in result.output) == (2, True), result.output


@pytest.mark.long
def test_a_lock_lasts_while_its_connection_is_open(monkeypatch, tmp_path):
    def local(*arguments, **options):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return SimpleNamespace(start=lambda line: subprocess.Popen(["sh", "-c", line], **pipes), close=lambda: None)

    monkeypatch.setattr(root_shell, "Tunnel", local)
    monkeypatch.setattr(root_shell, "LOCK_SILENCE_S", 2)
    monkeypatch.setattr(root_shell.RootShell, "run", lambda self, function: "0\nroot\n\n")
    first, second, path = root_shell.RootShell(None), root_shell.RootShell(None), str(tmp_path / "lock")
    assert first.lock(path)
    time.sleep(2.5)  # Longer than the silence that ends a lock.
    assert not second.lock(path)
    first.close()
    subprocess.run(["flock", "-w", "30", path, "true"], check=True)
    assert second.lock(path)
    second.close()
