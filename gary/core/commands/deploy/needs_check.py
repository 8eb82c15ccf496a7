"""Refuses a deploy or a scale whose replicas would find no host with what they need, and says where they can run."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.scheduling.slot_needs import WITHOUT_FILES, addresses_of, all_needs, files_of, needs_of
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.missing_mount_directories import without_used_directories
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.spec import Mode, Service, Spec, has_home
from gary.spec.host_data import host_path_of, written_data
from gary.spec.host_needs import Need, NeedKind, address_needs, host_needs, loopback_ports, uses_its_host
from gary.spec.ties import name_of_host
from gary.text.shell_commands import shell_command


async def check_needs(here: CommandedNode, state: State, spec: Spec, *, is_dry_run: bool = False) -> list[str]:
    """Return notes on the services that ``spec`` binds to a host. Raises ``CommandError``.

    Only what ``spec`` adds is refused, so that a host that is down prevents no other change.
    """
    coming = replace(state, specs={Generation("", 0, "0"): without_used_directories(state, spec)})
    changed = [each for each in spec.services if _adds_needs(state.services.get(each.name), each)]
    described = spec.services if is_dry_run else changed
    if any(map(host_needs, described)):
        everywhere = (need for each in spec.services if each.mode is Mode.GLOBAL for need in address_needs(each))
        await here.inventory.check(list(here.cluster.alive), sorted({*all_needs(coming), *everywhere}))
    check = _Check(here, state, coming)
    for service in changed:
        check.addresses(service)
        check.data_paths(service)
        check.files(service)
    return list(dict.fromkeys(note for service in described for note in check.notes(service)))


def _adds_needs(old: Service | None, new: Service) -> bool:
    if old is None or (old.mode, old.constraints) != (new.mode, new.constraints) or old.replicas < new.replicas:
        return True
    is_rebound = (loopback_ports(new), uses_its_host(new)) != (loopback_ports(old), uses_its_host(old))
    return is_rebound or not host_needs(new) <= host_needs(old)


@dataclass(frozen=True, slots=True)
class _Check:
    """``coming`` is ``state`` with the new spec."""

    here: CommandedNode
    state: State
    coming: State

    def addresses(self, service: Service) -> None:
        if not address_needs(service) or not (service.replicas or service.mode is Mode.GLOBAL):
            return
        slots, inventory = self._slots(service), self.here.inventory
        needs = sorted({need for slot in slots for need in address_needs(self.coming.services[service_of(slot)])})
        suitable = self._suitable(slots)
        able = [node for node in suitable if not inventory.lack(node, needs)]
        change = "change the address of the port, or remove it to publish the port on all addresses"
        if service.mode is Mode.GLOBAL and able and (others := [node for node in suitable if node not in able]):
            cause = f"{service.name} is global, but {self._named(others)} cannot publish a port on {needs[0].name}"
            raise self._refusal(cause, f"select the hosts that have the address with a constraint; or {change}")
        if suitable and not able:
            away = (
                f"; if it belongs to {self._named(down)}, try again when that is up" if (down := self._away()) else ""
            )
            raise self._refusal(self._why_nowhere(slots, needs), change + away)
        for slot in slots:
            home = home_of(self.state, slot) if self.coming.data.has_data(slot) else ""
            if lack := home and inventory.lack(home, needs):
                cause = f"the data of {slot} is on {self._named([home])}, which does not have {lack}"
                move = shell_command("gary move {}/{} --to {}", self.state.name, slot, self._named(able[:1]))
                first = "first deploy it without an address, and" if addresses_of(self.state, slot) else "first"
                raise self._refusal(cause, f"{first} run '{move}'; or {change}" if able else change)

    def _why_nowhere(self, slots: Sequence[Slot], needs: Sequence[Need]) -> str:
        alive, users = self.here.cluster.alive, listed(sorted(set(map(service_of, slots))))
        having = {need: [node for node in alive if self.here.inventory.has(node, need) is not False] for need in needs}
        if missing := [need for need in needs if not having[need]]:
            return f"no host has {missing[0]}, on which a port of {users} is published"
        places = "; ".join(f"{need.name} belongs to {self._named(having[need])}" for need in needs)
        return f"no host that can run {users} has {' and '.join(map(str, needs))}: {places}"

    def data_paths(self, service: Service) -> None:
        """Refuse further replicas that each need a directory of their own, if too few hosts have it."""
        last, written = f"{service.name}/{service.replicas}", set(map(host_path_of, written_data(service)))
        if service.replicas < 2 or service.share_data or not has_home(service) or last in stored_data(self.state):
            return
        suitable = self._suitable([last])
        for need in needs_of(self.coming, [last]):
            lacking = [node for node in suitable if self.here.inventory.has(node, need) is False]
            if need.name in written and 0 < len(suitable) - len(lacking) < min(service.replicas, len(suitable)):
                cause = (
                    f"each replica of {service.name} needs {need.name} on a host of its own, but that is missing on "
                    f"{self._named(lacking)}"
                )
                raise self._refusal(cause, "create the directory there; Gary does not, in case its disk is not mounted")

    def files(self, service: Service) -> None:
        """Refuse a service that could only run where a path is empty, while another host has files there."""
        slots, inventory = self._slots(service), self.here.inventory
        needs = files_of(self.coming, slots[0]) if service.replicas else []
        homes = {home_of(self.state, slot) for slot in slots if needs and self.coming.data.has_data(slot)} - {""}
        possible = (sorted(homes) or self._suitable(slots)) if needs else []
        lacks = [inventory.lack(node, needs) for node in possible]
        if lacks and all(lacks) and (lack := lacks[0]):
            where = f"where {service.name} {'has its data' if homes else 'can run'} ({self._named(possible)})"
            cause = f"{lack.name} has files on {self._named(inventory.hosts_with(lack))}, but none {where}"
            raise self._refusal(cause, f"mount or copy the files there; if it can do without them, {WITHOUT_FILES}")

    def notes(self, service: Service) -> Iterator[str]:
        if service.mode is Mode.GLOBAL or not service.replicas or len(self.here.cluster.alive) < 2:
            return
        slots = self._slots(service)
        users, needs = listed(sorted(set(map(service_of, slots)))), needs_of(self.coming, slots)
        if ports := loopback_ports(service):
            yield f"a drain or rebalance will not move {users}, because a program on the host may use {listed(ports)}"
        if uses_its_host(service):
            yield (
                f"{service.name} stays with its host, because it may use a program there through "
                f"{name_of_host(service)}. Another application's port may be on another host: to reach it, use a "
                "shared network, publish it with 'mode: ingress', or give both services the same constraint"
            )
        suitable, inventory = self._suitable(slots) if needs else [], self.here.inventory
        lacks = {node: inventory.lack(node, needs) for node in suitable}
        able = [node for node in suitable if lacks[node] is None]
        rare = sorted({lack for lack in lacks.values() if lack and lack.kind is not NeedKind.PATH})  # See host_paths.
        if able and rare:
            yield f"{users} can run only on {self._named(able)}, because of {listed([*map(str, rare)])}"

    def _slots(self, service: Service) -> list[Slot]:
        first = f"{service.name}/1"
        return [first, *slots_on_same_host(self.coming, first)]

    def _suitable(self, slots: Sequence[Slot]) -> list[NodeId]:
        cluster, services = self.here.cluster, [self.coming.services[service_of(slot)] for slot in slots]
        return [
            node
            for node in sorted(cluster.alive)
            if not (room := cluster.room(node))
            or (not room.only_votes and all(is_suitable(each, room, is_running_there=True) for each in services))
        ]

    def _away(self) -> list[NodeId]:
        return sorted(self.here.cluster.away())

    def _named(self, nodes: Sequence[NodeId]) -> str:
        return listed(sorted(map(self.here.cluster.display_name, nodes)))

    def _refusal(self, cause: str, hint: str) -> CommandError:
        return CommandError(
            ErrorCode.REFUSED, f"cannot {'change' if self.state.spec else 'deploy'} {self.coming.name}: {cause}", hint
        )
