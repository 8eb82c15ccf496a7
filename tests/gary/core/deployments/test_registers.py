"""Concurrent commands merge into one valid spec, whatever the clocks and the order in which hosts meet."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.fact_values import UNREADABLE, pack, unpack
from gary.core.deployments.generations.history import add_generation, following
from gary.core.deployments.generations.history_records import AUTOMATIC_ROLLBACK, MERGE, SOME_SERVICES, Cause
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.generations.register_records import Key, Setting, decode_registers, encode_registers
from gary.core.deployments.generations.register_values import assembled, faults, values
from gary.core.deployments.generations.registers import (
    TOMBSTONES_MAX,
    Head,
    after_change,
    after_rollback,
    merges,
    with_fault,
)
from gary.core.deployments.generations.serial_order import head_of
from gary.model.identity import Generation
from gary.spec import Dependency, Mode, Mount, MountType, Network, Partition, Port, Spec, restarted
from gary.spec.changes import scaled
from gary.spec.stops import started, stopped
from tests.gary import epochs
from tests.gary.facts import G1, INSTANCE, A, B, C, Copy, service, spec, view

NAMES = ("api", "db", "web")


def db(volume: str, **fields):
    return service("db", mounts=(Mount(MountType.VOLUME, volume, "/data"),), partition=Partition.HOLD, **fields)


def after(old: Head | None, node: str, action: str, new: Spec, *names: str, at_s: int = 0) -> Head:
    generation = Generation(INSTANCE, max(at_s * 1000 << 16, old.generation.clock + 1 if old else 1), node)
    return Head(generation, new, after_change(old, generation, new, Cause(action, node, at_s), names))


def with_services(old: Head, *changed) -> Spec:
    services = {each.name: each for each in (*old.spec.services, *changed)}
    return replace(old.spec, services=tuple(services[name] for name in sorted(services)))


def deploy_only(old: Head, node: str, changed, at_s: int = 0) -> Head:
    return after(old, node, SOME_SERVICES, with_services(old, changed), changed.name, at_s=at_s)


def merge(*heads: Head) -> Head:
    latest = max((head.generation for head in heads), key=lambda each: each.order)
    return Head(replace(latest, clock=latest.clock + 1), *merges(heads)[1][0])


def losers(head: Head) -> set[tuple[Generation, str, str]]:
    return {(each.loser, *each.key) for each, is_open in head.registers.overrides.items() if is_open}


FIRST = after(None, A, "deploy", spec(service("api"), db("v1"), service("web")), at_s=1000)


def command(old: Head, node: str, kind: str, name: str, value: int, at_s: int) -> Head:
    """Give a command that keeps the set of services, and whose result is valid in any combination."""
    name = "web" if name == "db" and kind in ("scale", "pin") else name
    new = replace(started(old.spec, NAMES).service(name), image=f"image:{value}")
    match kind:
        case "deploy":
            return after(old, node, kind, started(with_services(old, new), NAMES), at_s=at_s)
        case "service":
            return deploy_only(old, node, new, at_s)
        case "volume":
            return deploy_only(old, node, db(f"v{value}"), at_s)
        case "rollback":
            return after(old, node, kind, with_services(old, FIRST.spec.service(name)), at_s=at_s)
        case "pin":
            return after(old, node, kind, with_services(old, replace(old.spec.service(name), edition="e")), at_s=at_s)
        case "scale":
            return after(old, node, kind, scaled(old.spec, {name: value}), name, at_s=at_s)
        case "restart":
            return after(old, node, kind, restarted(old.spec, [name], f"{node[-1]}{at_s}"), at_s=at_s)
    return after(old, node, kind, (stopped if kind == "stop" else started)(old.spec, [name]), name, at_s=at_s)


KINDS = ["deploy", "service", "volume", "rollback", "pin", "scale", "restart", "stop", "start"]
COMMANDS = st.tuples(st.sampled_from(KINDS), st.sampled_from(NAMES), st.integers(2, 5), st.integers(0, 2000))
STEPS = st.lists(st.tuples(st.sampled_from([A, B, C]), COMMANDS | st.sampled_from([A, B, C])), max_size=12)


def run(steps) -> tuple[list[Head], list[Head]]:
    """A step is a command on a node, or that node's merge with another. Return the nodes' heads, and all commands."""
    heads, commands = dict.fromkeys([A, B, C], FIRST), [FIRST]
    for node, step in steps:
        if isinstance(step, str):
            heads[node] = merge(heads[node], heads[step])
        else:
            heads[node] = command(heads[node], node, *step)
            commands.append(heads[node])
    return list(heads.values()), commands


@given(STEPS, st.permutations(range(3)))
def test_the_result_depends_only_on_the_commands(steps, order) -> None:
    heads, commands = run(steps)
    in_turn = reduce(merge, (heads[index] for index in order))
    assert in_turn.spec == merge(*heads).spec == merge(*commands).spec
    assert not faults(in_turn.spec)


@given(STEPS, COMMANDS)
def test_a_command_replaces_all_that_it_has_seen_whatever_its_clock(steps, last) -> None:
    heads, _ = run(steps)
    later = command(merge(*heads), A, *last)
    merged = merge(later, *heads)
    assert (merged.spec, losers(merged)) == (later.spec, losers(later))


@given(st.lists(COMMANDS, max_size=4), st.lists(COMMANDS, max_size=4))
def test_each_stated_value_is_in_effect_or_was_replaced_on_its_side_or_is_reported(here, there) -> None:
    (one, other, _), _ = run([*((A, each) for each in here), *((B, each) for each in there)])
    merged, stated = merge(one, other), (Setting.DEFINITION, Setting.REPLICAS, Setting.STOPPED)
    for side, node in ((one, A), (other, B)):
        for key, write in side.registers.writes.items():
            is_own = write.commands not in ((), (FIRST.generation,)) and key.setting in stated and not write.steps
            if is_own and key.setting is not Setting.DEFINITION:
                is_lost = values(side.spec).get(key) != values(merged.spec).get(key)
                assert ((*write.commands, *key) in losers(merged)) == is_lost, node
            elif is_own and side.spec.service(key.service).image != merged.spec.service(key.service).image:
                assert (*write.commands, *key) in losers(merged)
    assert FIRST.generation not in {loser for loser, *_ in losers(merged)}


@given(st.lists(COMMANDS.filter(lambda each: each[0] != "volume"), max_size=6), st.integers(0, 2000))
def test_no_stale_command_takes_a_service_back_to_its_old_volume(stale, at_s) -> None:
    (_, other, _), _ = run([(B, each) for each in stale])
    assert merge(deploy_only(FIRST, A, db("v2"), at_s), other).spec.service("db").mounts[0].source == "v2"


@given(STEPS)
def test_a_spec_is_the_sum_of_its_registers_and_its_record_survives_encoding(steps) -> None:
    head = merge(*run(steps)[0])
    assert assembled(dict.fromkeys(head.registers.writes | merge(FIRST).registers.writes, head.spec)) == head.spec
    key = f"{head.generation.author}/{head.generation}"
    generation, decoded = decode_registers(key, unpack(pack(encode_registers(head.registers))))
    assert (generation, decoded) == (head.generation, head.registers)
    assert all(decoded.writes[key].commands == write.commands for key, write in head.registers.writes.items())


@given(st.recursive(st.none() | st.integers() | st.sampled_from(["", "web", "stopped", str(G1)]), st.lists))
def test_a_malformed_record_raises_only_what_the_document_counts(fields) -> None:
    with suppress(*UNREADABLE):
        encode_registers(decode_registers(f"{A}/{G1}", fields)[1])


def test_commands_on_different_services_and_settings_all_apply() -> None:
    one = deploy_only(deploy_only(FIRST, A, service("api", image="new")), A, service("mail"))
    other = command(command(FIRST, B, "scale", "web", 4, 0), B, "stop", "db", 0, 0)
    merged = merge(one, other)
    assert (merged.spec, losers(merged)) == (stopped(scaled(one.spec, {"web": 4}), ["db"]), set())


def test_a_deploy_beats_a_later_rollback_and_the_next_deploy_settles_that() -> None:
    second = deploy_only(FIRST, A, service(image="2"), 1100)
    third, back = deploy_only(second, A, service(image="3"), 1200), after(second, B, "rollback", FIRST.spec, at_s=1300)
    merged = merge(third, back)
    assert (merged.spec, losers(merged)) == (third.spec, {(back.generation, "web", "definition")})
    assert {each.winner for each in merged.registers.overrides} == {third.generation}
    assert losers(deploy_only(merged, A, service("api"))) == losers(merged)
    assert not losers(merge(after(merged, A, "deploy", merged.spec), merged))


def test_a_command_that_agreed_with_another_is_reported_when_a_third_replaces_only_that_one() -> None:
    earlier, later = command(FIRST, A, "scale", "web", 2, 1100), command(FIRST, B, "scale", "web", 2, 1200)
    agreed = merge(earlier, later)
    assert not losers(agreed)
    assert losers(merge(agreed, command(later, C, "scale", "web", 3, 1300))) == {
        (earlier.generation, "web", "replicas")
    }


def test_an_automatic_change_neither_makes_a_winner_lose_nor_a_loser_win() -> None:
    earlier, later = deploy_only(FIRST, B, service(image="2"), 1100), deploy_only(FIRST, A, service(image="3"), 1200)
    for heads in (
        (command(earlier, B, "pin", "web", 0, 1900), later),
        (earlier, command(later, A, "pin", "web", 0, 0)),
    ):
        assert merge(*heads).spec.service("web").image == "3"
        assert losers(merge(*heads)) == {(earlier.generation, "web", "definition")}


def failed_and_back(old: Head, node: str, changed, at_s: int) -> tuple[Head, Head]:
    failed = deploy_only(old, node, changed, at_s)
    back = after(failed, node, AUTOMATIC_ROLLBACK, old.spec)
    return failed, replace(back, registers=after_rollback(failed, back, {changed.name: old}))


@given(STEPS, st.integers(0, 2000), st.sampled_from([service(image="bad"), db("bad")]))
def test_a_deploy_that_was_rolled_back_leaves_the_definitions_as_if_it_had_never_been(steps, at_s, changed) -> None:
    (own, *others), _ = run(steps)
    failed, back = failed_and_back(own, "d" * 32, changed, at_s)
    key = Key(changed.name, Setting.DEFINITION)
    for heads in ((back, *others), (failed, back, *others), (merge(back, *others), failed)):
        assert values(merge(*heads).spec)[key] == values(merge(own, *others).spec)[key]
        assert (failed.generation, *key) not in losers(merge(*heads))
    _, decoded = decode_registers(f"{A}/{G1}", unpack(pack(encode_registers(back.registers))))
    assert decoded.writes[key].brings_back == back.registers.writes[key].brings_back is not None


def test_an_automatic_rollback_keeps_a_concurrent_pin_of_the_version_that_it_returns_to():
    pinned = command(FIRST, B, "pin", "web", 0, 1100)
    assert merge(failed_and_back(FIRST, A, service(image="bad"), 1200)[1], pinned).spec == pinned.spec


def test_a_command_replaces_the_one_that_a_merge_has_kept_against_a_failed_deploy() -> None:
    working = deploy_only(FIRST, A, service(image="2"), 1100)
    merged = merge(working, failed_and_back(FIRST, B, service(image="bad"), 1900)[1])
    following = deploy_only(working, C, service(image="3"), 1200)
    assert (merged.spec, losers(merged)) == (working.spec, set())
    assert (merge(merged, following).spec, losers(merge(merged, following))) == (following.spec, set())


def test_a_failed_deploy_does_not_cost_the_new_volume_that_it_has_returned_to_its_turn() -> None:
    moved = deploy_only(FIRST, B, db("v2"), 1100)
    _, back = failed_and_back(moved, B, db("v2", image="bad"), 1200)
    assert merge(back, deploy_only(FIRST, A, db("v1", image="2"), 1900)).spec == moved.spec


def test_a_later_command_gains_neither_the_turn_nor_the_time_of_a_failed_deploy() -> None:
    moved = deploy_only(FIRST, A, db("v3"), 1100)
    _, back = failed_and_back(FIRST, B, db("v2"), 1200)
    assert merge(moved, deploy_only(back, B, db("v1", image="2"), 1300)).spec == moved.spec
    working = deploy_only(FIRST, A, service(image="2"), 1100)
    _, back = failed_and_back(FIRST, B, service(image="bad"), 1200)
    assert merge(working, after(back, B, "rollback", FIRST.spec, at_s=1300)).spec == working.spec


PORT = {"ingress": (Port(80, host=8080),)}
ON_BACK = service("api", networks=("back",))


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        (spec(service("api", **PORT)), spec(service(**PORT))),
        (spec(service("api", depends_on=(Dependency("mail"),))), None),
        (spec(service("api", network_of="mail")), None),
        (
            replace(spec(ON_BACK), networks=(Network("back", internal=True),)),
            spec(replace(ON_BACK, name="web")),
        ),
    ],
    ids=["one port", "a removed dependency", "a removed network owner", "one network"],
)
def test_a_write_that_would_make_the_application_invalid_is_overridden_and_the_others_apply(earlier, later) -> None:
    base = deploy_only(FIRST, A, service("mail"))
    wanted = replace(with_services(base, *earlier.services), networks=earlier.networks)
    lost = after(base, B, SOME_SERVICES, wanted, "api", at_s=1100)
    other = deploy_only(lost, B, service("extra"), 1100)
    if later is None:
        winner = after(base, A, "rollback", FIRST.spec, at_s=1200)
        winner = deploy_only(winner, A, service(image="2"), 1200)
    else:
        winner = deploy_only(base, A, later.services[0], 1200)
    merged = merge(other, winner)
    assert merged.spec == with_services(winner, service("extra"))
    assert (lost.generation, "api", "definition") in losers(merged)
    assert all(each.fault for each in merged.registers.overrides if each.key == ("api", "definition"))
    assert merge(merged, other).spec == merged.spec


def test_what_only_the_fallback_of_a_refused_merge_drops_has_the_refusal_as_its_cause() -> None:
    one = deploy_only(deploy_only(FIRST, A, service("api", **PORT), 1100), A, service(image="2"), 1100)
    _, ((_, refused), (_, fallback), _) = merges([one, deploy_only(FIRST, B, service(image="3"), 1200)])
    causes = {each.key.service: each.fault for each in with_fault(fallback, refused, "taken").overrides}
    assert causes == {"api": "taken", "web": ""}


def test_a_service_keeps_its_new_volume_although_a_later_write_then_becomes_invalid() -> None:
    moved, later = deploy_only(FIRST, A, db("v2", **PORT), 1100), deploy_only(FIRST, B, service(**PORT), 1200)
    assert merge(moved, later).spec == moved.spec


def test_a_count_does_not_apply_to_a_service_that_has_become_global() -> None:
    everywhere, count = (
        deploy_only(FIRST, A, service(mode=Mode.GLOBAL), 1100),
        command(FIRST, B, "scale", "web", 4, 1200),
    )
    merged = merge(everywhere, count)
    assert (merged.spec, losers(merged)) == (everywhere.spec, {(count.generation, "web", "replicas")})


def test_a_service_that_a_rollback_brings_back_gets_nothing_from_before_its_removal() -> None:
    old = command(command(FIRST, A, "scale", "web", 4, 1100), A, "stop", "web", 0, 1100)
    back = after(after(old, A, "deploy", spec(service("api"), db("v1"))), A, "rollback", FIRST.spec)
    assert merge(back, command(old, B, "scale", "api", 2, 1900)).spec == scaled(FIRST.spec, {"api": 2})


def test_a_removed_service_stays_removed_after_its_tombstone_is_dropped() -> None:
    head = after(FIRST, A, "deploy", spec(service("api"), db("v1")))
    for number in range(TOMBSTONES_MAX + 1):
        head = after(head, A, "deploy", spec(service("api"), db("v1"), service(f"s{number}")))
    assert Key("web", Setting.DEFINITION) not in head.registers.writes
    assert merge(head, command(FIRST, B, "scale", "api", 2, 1900)).spec == scaled(head.spec, {"api": 2})


def test_each_node_stays_at_its_own_head_through_compactions_until_one_has_merged_them() -> None:
    def write(copy: Copy, action: str, new: Spec, *names: str, merged=None) -> None:
        state, cause = copy.state, Cause(action, "host", 0)
        generation = following(state, copy.node) if state.specs else G1
        checked = CheckedSpec(new)
        epochs.write(copy, lambda it: add_generation(it, state, view(), generation, checked, cause, names, (), merged))
        assert copy.state.effective == generation

    one, other = Copy(A), Copy(B)
    write(one, "deploy", FIRST.spec)
    epochs.meet(one, other)
    write(one, SOME_SERVICES, moved := with_services(FIRST, db("v2")), "db")
    for count in range(2, 8):
        write(other, "scale", scaled(FIRST.spec, {"web": count}), "web")
    epochs.meet(one, other)
    assert (one.state.spec, other.state.services["web"].replicas, len(one.state.heads)) == (moved, 7, 2)
    epochs.begin(other)
    merged, registers = merges([head_of(other.state, each) for each in other.state.heads])[1][0]
    write(other, MERGE, merged, merged=registers)
    epochs.meet(one, other)
    assert one.state.spec == other.state.spec == scaled(moved, {"web": 7})
