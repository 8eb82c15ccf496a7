"""``gary setup`` gives up the hosts of a context only when it is told to, and keeps them as another context."""

from types import SimpleNamespace

import pytest

from gary.cli.connection.contexts import Contexts, load_contexts, save_contexts
from gary.cli.setup.facts import HostFacts
from gary.cli.setup.lost_cluster import replaces_cluster
from gary.cli.setup.session import Session
from gary.model.errors import CommandError
from tests.gary.cli.setup.test_setup_plan import running


@pytest.fixture(autouse=True)
def _context(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    save_contexts(Contexts({"shop": ["ssh://a", "ssh://b"], "shop-old": ["ssh://z"]}, "shop", {"shop": "lost"}))


def session(*hosts):
    choice = SimpleNamespace(hosts=(), socket=None)
    return Session(choice, "shop", hosts, is_dry_run=False, is_confirmed=True, as_json=False)


@pytest.mark.parametrize(
    "hosts",
    [
        [HostFacts("c")],
        [running("c", "half set up", peers="d")],
        [running("a", "fresh", is_chosen=False), HostFacts("c")],
    ],
)
def test_yes_alone_replaces_no_cluster(hosts):
    with pytest.raises(CommandError, match="cannot find the cluster"):
        replaces_cluster(session("c"), hosts, is_wanted=False)
    assert replaces_cluster(session("c"), hosts, is_wanted=True)


def test_a_cluster_that_answers_is_not_replaced():
    with pytest.raises(CommandError, match="still runs on a"):
        replaces_cluster(session("c"), [running("a", "lost", is_chosen=False), HostFacts("c")], is_wanted=True)


@pytest.mark.parametrize("has_state", [False, True])
def test_the_same_hosts_are_a_new_cluster_if_all_were_reinstalled(has_state):
    hosts = [HostFacts("a"), HostFacts("b", has_state=has_state)]
    assert replaces_cluster(session(), hosts, is_wanted=False) is not has_state


def test_the_old_context_has_no_host_of_the_new_cluster_and_overwrites_no_other():
    session("root@a", "c").set_old_cluster_aside()
    saved = load_contexts()
    assert (saved.hosts["shop-old-2"], saved.clusters["shop-old-2"], saved.current) == (["ssh://b"], "lost", "shop")
