"""The steps of ``gary setup``, in order. Each looks at the hosts' state, so a second run continues the first."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import typer

from gary import __version__
from gary.cli.access.key_file import default_key_file, load_key
from gary.cli.connection.agent_choice import options_for_context
from gary.cli.connection.ssh.addresses import SshAddress, parse_destinations
from gary.cli.connection.ssh.client import RemoteClient
from gary.cli.exit_codes import FAILED, LongError
from gary.cli.setup.facts import HostFacts, split_facts
from gary.cli.setup.health import lasting_findings, run_doctor
from gary.cli.setup.host_package import provide_package
from gary.cli.setup.lost_cluster import replacement_notes, replaces_cluster
from gary.cli.setup.peer_addresses import choose_addresses, default_ip, destinations, is_fixed
from gary.cli.setup.plan import HostPlan, Wishes, founder_of, involved, plan
from gary.cli.setup.policy import describe, policies, refusals, settings_of
from gary.cli.setup.port_test import check_ports
from gary.cli.setup.progress import Steps
from gary.cli.setup.replacements import predecessors
from gary.cli.setup.session import Host, Session, on_each
from gary.cli.setup.settings_file import Value, with_settings
from gary.cli.setup.upgrading import Upgrade
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message
from gary.config import parse_labels
from gary.core.commands.node_names import counted
from gary.core.host.host_policy import Policy
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.host_and_port import join_address
from gary.text.shell_commands import shell_command
from gary.text.toml_files import parse_toml

if TYPE_CHECKING:
    from gary.protocol.replies.access import ExpelReply, InviteReply
    from gary.protocol.replies.diagnostics import FindingRow
    from gary.protocol.replies.nodes import VersionReply


def set_up(session: Session, wishes: Wishes, voters: Sequence[str] = ()) -> None:
    """``voters``: those of the chosen hosts that shall only vote, as the user wrote them."""
    load_key(default_key_file(os.environ))
    hosts = session.log_in(with_remembered=True, skips_former=wishes.may_upgrade)
    machines = {address.machine for address in parse_destinations(voters)}
    wishes = replace(wishes, voters=frozenset(host.name for host in hosts if host.shell.address.machine in machines))
    is_replacing = replaces_cluster(session, [host.facts for host in hosts], is_wanted=wishes.is_new_cluster)
    kept = involved([host.facts for host in hosts if host.is_chosen or not is_replacing])
    setup = _Setup(hosts := [host for host in hosts if host.facts in kept], wishes)
    rows = setup.rows()
    notes = [
        *(replacement_notes(session) if is_replacing else []),
        *(["Gary first tests the ports between the hosts."] if len(hosts) > 1 else []),
        *(
            ["An expelled node can never return. Services that wait for its data keep waiting."]
            if setup.replaced
            else []
        ),
        *(["It upgrades one host at a time, and stops at the first problem."] if setup.rolling else []),
        *(
            ["It tries the new data format on each host, and then restarts all agents together, but no container."]
            if setup.together
            else []
        ),
        *(
            f"{name} still stores the applications' documents and secrets, so protect it like the other hosts."
            for name in sorted(wishes.voters)
        ),
        f"Your key becomes an admin of the cluster, and the hosts are remembered as the context {session.context}.",
    ]
    setup.check_policies()
    if not session.agree(rows, notes, new_cluster=is_replacing):
        return
    with Steps() as steps:
        upgrade = Upgrade(hosts, wishes, steps, lambda host: setup.start(host, steps))
        setup.prepare(steps)
        if setup.together:
            upgrade.together(setup.together)
        setup.install(steps)
        if setup.rolling:
            upgrade.node_by_node(setup.rolling)
        setup.join(steps)
        setup.retire(steps)
        version: VersionReply = setup.chosen[0].shell.gary("version")
        cluster = version["cluster"]
        last = [host.shell.address for host in hosts if host.facts.only_votes]
        is_replacing = is_replacing and cluster != session.cluster  # A stopped agent may have brought it back.
        if is_replacing and session.unchosen:
            session.set_old_cluster_aside()
        removed = session.unchosen if is_replacing else setup.old_addresses(session)
        session.remember([host.shell.address for host in setup.chosen], removed, cluster, last)
        with steps.step("all hosts", "running the checks of doctor"):
            findings = on_each(setup.chosen, lasting_findings)
    for host in (host for host in setup.chosen if host.facts.lacks_socket_access):
        host.shell.require_new_login()
    with progress_message("granting your key"):
        is_finished = _grant_key(setup.chosen)
    rows = [{**row, "findings": found} for row, found in zip(rows, findings, strict=True)]
    _report(session, rows, is_finished, is_replacing=is_replacing)


class _Setup:
    """Plans the changes. The constructor raises ``CommandError`` if it refuses a host."""

    def __init__(self, hosts: Sequence[Host], wishes: Wishes) -> None:
        self._hosts = hosts
        self._wishes = wishes
        self.chosen = [host for host in hosts if host.is_chosen]
        self._plans = self._plan()
        old = [host for host in self.chosen if self._plans[host.name].changes_format]
        # A stopped agent that already has the package starts with them.
        waiting = [host for host in self.chosen if host.facts.has_new_package and host.facts.agent is None]
        self.together = [*old, *waiting] if old else []
        self.rolling = [host for host in self.chosen if self._plans[host.name].upgrades and host not in old]
        facts = [host.facts for host in hosts]
        targets = destinations(founder := founder_of(facts))
        found = on_each(hosts, lambda host: split_facts(host.shell.run("look_up_routes", *targets)))
        routes = {host.name: own for host, own in zip(hosts, found, strict=True)}
        self._ips = choose_addresses(facts, founder, routes, wishes.subnet)
        self._advertised = {
            host.name: join_address(self._ips[host.name], host.ports[0].number)
            for host in facts
            if not is_fixed(host, routes[host.name]) and self._ips[host.name] != default_ip(routes[host.name])
        }
        self.replaced = {h.name: dead for h in self.chosen if (dead := predecessors(h.facts, facts))}
        self._policies = policies([host for host in facts if host.name not in wishes.voters], wishes.policy)
        self._new_labels: dict[str, list[str]] = {}
        self._settings = {host.name: text for host in facts if (text := self._changed_settings(host))}

    def _changed_settings(self, host: HostFacts) -> str:
        values: dict[str, Value] = {**settings_of(self._policies.get(host.name, Policy()))}
        if host.is_chosen and self._plans[host.name].becomes_voter:
            values["vote_only"] = True
        if host.name in self._advertised:
            values["advertise"] = self._advertised[host.name]
        if host.new_network_port:
            values["network_port"] = host.new_network_port
        try:
            if host.is_chosen and self._wishes.labels:
                own = parse_labels(parse_toml(host.settings).get("labels", {}))
                if new := [label for label in self._wishes.labels if label not in own]:
                    values["labels"], self._new_labels[host.name] = dict([*own, *new]), list(map("=".join, new))
            return with_settings(host.settings, values) if values else ""
        except ValueError as error:
            message = f"cannot change /etc/gary/gary.toml on {host.name}: {error}"
            raise CommandError(ErrorCode.REFUSED, message, "remove that setting, and run the command again") from error

    def check_policies(self) -> None:
        """Raise if a host would refuse something that its applications use now. Nothing has been changed yet."""
        in_use = [h for h in self.chosen if h.name in self._policies and h.facts.agent and h.facts.agent.deployments]
        with progress_message("checking what the applications need"):
            answers = on_each(in_use, lambda host: run_doctor(host).get("host_access"))
        refused: set[str] = set()
        for host, needs in zip(in_use, answers, strict=True):
            if needs is None:
                hint = "first upgrade it with --upgrade alone, and check that its engine works with 'gary doctor'"
                raise CommandError(ErrorCode.REFUSED, f"cannot tell what the applications on {host.name} need", hint)
            refused.update(refusals(self._policies[host.name], needs))
        if refused:
            raise LongError(
                "cannot decline host access: the hosts would refuse these; nothing was changed",
                *(f"  {line}" for line in sorted(refused)),
                "  Allow a path with --bind-dir DIR, and what a service uses with --allow-resource TYPE:NAME.",
                "  Change or remove the services that need more.",
            )

    def _plan(self) -> Mapping[str, HostPlan]:
        return plan([host.facts for host in self._hosts], self._wishes)

    def rows(self) -> list[dict[str, Any]]:
        return [
            {
                "host": host.name,
                "ssh": host.shell.address.written,
                "system": host.facts.system,
                "ip": self._ips[host.name],
                "steps": [
                    *(["advertise this address in /etc/gary/gary.toml"] if host.name in self._advertised else []),
                    *([describe(self._policies[host.name])] if host.name in self._policies else []),
                    *(f"set the label {label}" for label in self._new_labels.get(host.name, ())),
                    *self._plans[host.name].steps(),
                    *(
                        f"expel the dead node {dead.node[:8]} at {dead.ip}, which it replaces"
                        for dead in self.replaced.get(host.name, ())
                    ),
                ],
            }
            for host in self.chosen
        ]

    def prepare(self, steps: Steps) -> None:
        """Test the ports, which needs Python."""

        def install_python(host: Host) -> None:
            if self._plans[host.name].upgrades or self._plans[host.name].installs:
                with steps.step(host.name, "installing Python"):
                    python = host.facts.python
                    host.shell.run("install_python", python if self._wishes.package else f"{python}-venv")

        on_each(self.chosen, install_python)
        if len(self._hosts) > 1:
            with steps.step("all hosts", "testing the ports"):
                check_ports(self._hosts, self._ips)

    def install(self, steps: Steps) -> None:
        """Change the settings, and start an agent on every host that is not to be upgraded."""

        def install_gary(host: Host) -> None:
            planned = self._plans[host.name]
            if planned.installs_docker:
                with steps.step(host.name, "installing Docker"):
                    host.shell.run("install_docker")
            if planned.installs or host in self.rolling:
                provide_package(host, self._wishes.package, steps)
            if planned.installs:
                with steps.step(host.name, f"installing Gary {__version__}"):
                    host.shell.run("keep_the_agent_stopped")
                    host.shell.run("install_the_package")

        # This restarts a running agent, so it is done on one host at a time.
        for host in (host for host in self.chosen if host.name in self._settings):
            with steps.step(host.name, "changing the settings"):
                host.shell.run("write_the_settings", self._settings[host.name].rstrip())
            if host.facts.agent is not None:
                self.start(host, steps)
        on_each(self.chosen, install_gary)
        # The agents start together. Otherwise an early one with a copy of some data would take over from a late one.
        others = [host for host in self.chosen if host not in (*self.rolling, *self.together)]
        on_each(others, lambda host: self.start(host, steps))

    def start(self, host: Host, steps: Steps) -> None:
        with steps.step(host.name, "waiting for the agent"):
            host.shell.run("order_the_agent_after_its_vpn", host.facts.ips.get(self._ips[host.name], ""))
            host.shell.run("start_the_agent", self._wishes.timeout_s)
            host.inspect()

    def join(self, steps: Steps) -> None:
        plans = self._plan()  # Only a running agent shows whether an existing state has a cluster.
        founder = founder_of([host.facts for host in self._hosts]).agent
        assert founder is not None
        members = [host for host in self._hosts if host.facts.agent and host.facts.agent.cluster == founder.cluster]
        join_together([host for host in self.chosen if plans[host.name].joins], members, steps)
        on_each(
            [host for host in self.chosen if host.facts.lacks_socket_access],
            lambda host: host.shell.run("add_the_user_to_the_group", host.facts.user, host.facts.socket_group),
        )

    def retire(self, steps: Steps) -> None:
        """Expel the replaced nodes, through a member that knows their names."""
        for name, nodes in self.replaced.items():
            for dead in nodes:
                knowing = [h for h in self._hosts if h.facts.agent and dead.node in h.facts.agent.peers]
                knowing.sort(key=lambda host: not (host.facts.agent and dead in host.facts.agent.dead_nodes))
                with steps.step(name, f"expelling the dead node {dead.node[:8]}"):
                    answer: ExpelReply = _with_ca_key(knowing or self._hosts, "expel", dead.node, "--yes")
                for warning in answer.get("warnings", ()):
                    print_stderr(f"warning: {warning}")

    def old_addresses(self, session: Session) -> list[SshAddress]:
        """Return the hosts of the context that do not answer, and have the name or address of a replaced node."""
        old = {each for nodes in self.replaced.values() for dead in nodes for each in (dead.name, dead.ip)}
        answering = {host.shell.address.machine for host in self._hosts}
        return [host for host in session.remembered if host.name in old and host.machine not in answering]


def join_together(hosts: Sequence[Host], members: Sequence[Host], steps: Steps) -> None:
    """Join all ``hosts`` at once to the cluster of ``members``, with one invitation."""
    if not hosts:
        return
    with steps.step("all hosts", "creating an invitation"):
        invitation: InviteReply = _with_ca_key(members, "invite", "--uses", str(len(hosts)), "--expires", "10m")

    def join(host: Host) -> None:
        with steps.step(host.name, "joining the cluster"):
            host.shell.gary("join", "--token-file", "-", secret=invitation["token"])

    on_each(hosts, join)


def _with_ca_key(members: Sequence[Host], *arguments: str) -> Any:
    """Run a command on the first member that holds the CA key, and return its answer."""
    *others, last = members
    for member in others:
        try:
            return member.shell.gary(*arguments)
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE:
                raise
    return last.shell.gary(*arguments)


def _grant_key(hosts: Sequence[Host]) -> bool:
    """Reach each agent as later commands do, and grant the user's key. Return whether the upgrade is finished."""
    key_file = default_key_file(os.environ)
    with contextlib.ExitStack() as cleanup:
        agents = [cleanup.enter_context(contextlib.closing(RemoteClient([h.shell.address], key_file))) for h in hosts]
        states = [agent.call(ops.TRUST) for agent in agents]
        wanted = load_key(key_file).public.hex(), "admin", None
        if wanted not in ((row["key"], row["role"], row["expires_at"]) for state in states for row in state["grants"]):
            holder = next((agent for agent, state in zip(agents, states, strict=True) if state["vouches"]), agents[0])
            holder.call(ops.GRANT_CLUSTER, operator=holder.credential(""), role="admin")
        return agents[0].call(ops.UPGRADE)["has_ended"]


def _report(
    session: Session, rows: Sequence[Mapping[str, Any]], is_finished: bool, *, is_replacing: bool = False
) -> None:
    findings: list[tuple[str, FindingRow]] = [(row["host"], finding) for row in rows for finding in row["findings"]]
    has_problems = any(finding["verdict"] == "problem" for _, finding in findings)
    if session.as_json:
        outcome = {"upgrade_finished": is_finished, "new_cluster": is_replacing}
        print_json({"context": session.context, "dry_run": False, "hosts": rows, **outcome})
    else:
        texts = [(name, "; ".join(filter(None, (f"{f['verdict']}: {f['what']}", f["remedy"])))) for name, f in findings]
        for text in dict.fromkeys(text for _, text in texts):
            print_stderr(f"{', '.join(name for name, own in texts if own == text)}: {text}")
        print_stdout(f"{counted(len(rows), 'host')} set up with Gary {__version__}{', with problems' * has_problems}")
        options = options_for_context(session.context)
        if not is_finished:
            finish = shell_command("gary {} upgrade --finish", options)
            print_stdout(f"when all works, delete the state that is kept from before the upgrade: {finish}")
        elif is_replacing:
            restore = shell_command("gary {} restore APP --repository ADDRESS --secret-file FILE", options)
            print_stdout(f"to bring an application back from its backup: {restore}")
        elif not has_problems:
            print_stdout(f"to deploy an application: {shell_command('gary {} deploy compose.yaml', options)}")
    if has_problems:
        raise typer.Exit(FAILED)
