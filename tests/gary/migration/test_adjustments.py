"""Hosts that are upgraded with different copies agree on what format 8 would have run, and merge only if they must."""

from __future__ import annotations

import pytest

from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.generations.registers import merges
from gary.core.deployments.generations.serial_order import head_of
from gary.migration.documents import migrated_document
from gary.model.identity import Generation
from tests.gary.facts import G1, INSTANCE
from tests.gary.migration.test_documents import converge, founded, migrate, old_compaction, old_spec, pull, write


def deploy(copy, at_ms, **web):
    write(copy, "specs", str(Generation(INSTANCE, at_ms << 16, copy.node)), old_spec(**web))


def scale(copy, at_ms, count, step=1):
    generation = Generation(INSTANCE, G1.clock + step, copy.node)
    write(copy, "specs", str(generation), old_spec(replicas=count))
    for setting, value in (("replicas", str(count)), ("stopped", "")):
        write(copy, "adjustments", f"{copy.node}/web/{setting}", ["web", setting, value, at_ms << 16, str(generation)])


def upgraded(copies):
    """Return the number of heads, and the service that all hosts then run."""
    for copy in copies:
        migrate(copy)
    converge(copies, facts_to_copy)
    heads = [[head_of(copy.state, each) for each in copy.state.heads] for copy in copies]
    ((count, web),) = {(len(own), merges(own)[1][0][0].service("web")) for own in heads}
    assert all(not copy.state.malformed for copy in copies)
    assert all(kind != "adjustments" for copy in copies for kind, _ in copy.document.facts)
    return count, (web.image, web.replicas)


@pytest.mark.parametrize(("scaled_at_ms", "replicas"), [(30, 5), (10, 2)])
def test_a_scale_that_a_deploy_has_missed_applies_only_if_it_was_later(scaled_at_ms, replicas):
    copies = founded()
    deploy(copies[0], 20, image="new", replicas=2)
    scale(copies[1], scaled_at_ms, 5)
    assert upgraded(copies) == (2, ("new", replicas))


def test_the_later_of_two_scales_applies_although_its_generation_is_the_lower_one():
    copies = founded()
    scale(copies[0], 30, 4)
    scale(copies[1], 20, 5, step=2)
    assert upgraded(copies) == (2, ("web", 4))


def test_a_service_that_a_missed_deploy_has_started_is_not_stopped_again():
    first, second, _ = copies = founded()
    deploy(first, 10, replicas=0, service_labels={"gary.stopped": "2"})
    pull(second, first, old_compaction)
    deploy(first, 20, image="new", replicas=2)
    restart = Generation(INSTANCE, (10 << 16) + 1, second.node)
    write(
        second, "specs", str(restart), old_spec(replicas=0, service_labels={"gary.stopped": "2", "gary.restart": "a"})
    )
    setting = "service_labels:gary.restart"
    write(second, "adjustments", f"{second.node}/web/{setting}", ["web", setting, "a", 30 << 16, str(restart)])
    assert upgraded(copies) == (2, ("new", 2))


def test_copies_that_are_merely_behind_cause_no_merge():
    first, second, third = copies = founded()
    scale(first, 20, 4)
    pull(second, first, old_compaction)
    scale(second, 30, 5, step=2)
    pull(third, second, old_compaction)
    deploy(third, 40, image="new")
    assert upgraded(copies) == (1, ("new", 1))


def test_a_malformed_adjustment_is_reported_and_the_document_still_opens():
    copy, reports = founded()[0], []
    write(copy, "adjustments", f"{copy.node}/web/replicas", ["web"])
    assert (migrated_document(copy.document, reports.append).state.effective, len(reports)) == (G1, 1)
