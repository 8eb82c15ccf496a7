"""``gary context``: name clusters, and choose the one that commands use."""

from typing import Annotated

import typer

from gary.cli.connection.agent_choice import warn_if_overridden
from gary.cli.connection.contexts import Contexts, load_contexts, save_contexts
from gary.cli.options import AsJson
from gary.cli.subcommands import Group, subcommand
from gary.cli.terminal import print_json, print_result, show
from gary.model.errors import CommandError, ErrorCode
from gary.text.shell_commands import shell_command

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the context.")]


@subcommand("gary context create staging root@node-1 root@node-2")
def create(
    name: Name,
    hosts: Annotated[list[str], typer.Argument(metavar="[USER@]HOST[:PORT]...", help="Hosts of the cluster.")],
    as_json: AsJson = False,
) -> None:
    """Remember the hosts of an existing cluster.

    This does not connect to them. Commands use the first host whose agent answers.
    """
    from gary.cli.connection.ssh.addresses import parse_destinations

    contexts = load_contexts()
    if name in contexts.hosts:
        hint = f"to change its hosts, remove it first: {shell_command('gary context rm {}', name)}"
        raise CommandError(ErrorCode.NAME_TAKEN, f"the context {name!r} already exists", hint)
    _save(contexts.with_hosts(name, [host.written for host in parse_destinations(hosts)]), f"created {name}", as_json)


@subcommand("gary context ls")
def ls(as_json: AsJson = False) -> None:
    """List the contexts. The current one is marked with *."""
    from gary.cli.output.cells import cell
    from gary.cli.output.tables import TextTable

    contexts = load_contexts()
    if as_json:
        print_json(_json(contexts))
        return
    table = TextTable("NAME", "HOSTS")
    for name, hosts in sorted(contexts.hosts.items()):
        table.add(cell(name) + (" *" if name == contexts.current else ""), list(map(cell, hosts)))
    show(table if contexts.hosts else "no contexts; 'gary setup' and 'gary context create' add one")
    warn_if_overridden(contexts.current)


@subcommand("gary context use staging")
def use(name: Name, as_json: AsJson = False) -> None:
    """Make a context the current one."""
    _save(load_contexts().using(name), f"the current context is {name}", as_json)
    warn_if_overridden(name)


@subcommand("gary context rm staging")
def rm(name: Name, as_json: AsJson = False) -> None:
    """Forget a context. Its hosts are not changed."""
    contexts = load_contexts()
    contexts.hosts_of(name)
    _save(contexts.with_hosts(name, ()), f"removed {name}", as_json)


def _save(contexts: Contexts, outcome: str, as_json: bool) -> None:
    save_contexts(contexts)
    print_result(_json(contexts), outcome, as_json=as_json)


def _json(contexts: Contexts) -> dict[str, object]:
    rows = sorted(contexts.hosts.items())
    return {"contexts": [{"name": name, "hosts": hosts, "current": name == contexts.current} for name, hosts in rows]}


GROUP = Group(
    "context",
    help=(
        "Choose the cluster that commands use.\n\nA context is a name for the hosts of one cluster. 'gary setup' "
        "creates one. --host, --socket, their variables and an agent on this machine take precedence over the "
        "current context."
    ),
    examples=("gary context ls", "gary context use staging"),
    subcommands=(create, ls, use, rm),
)
