"""A deploy may learn the name of a removed application whose data matches, and nothing else about others."""

from dataclasses import replace

import pytest

from gary.core.commands.deploy.data_choice import host_report
from gary.core.commands.deploy.data_choice.reports import Similar
from gary.core.commands.volumes.mounts import project_search
from gary.spec import Spec, to_json
from tests.simulations.deploy.test_from_compose import DB
from tests.simulations.support import Safely, asked, cluster_of

pytestmark = pytest.mark.long


def deploy_on_a_new_host(*, removes):
    """Deploy bookshop, and then its file under another name. Return the warnings and the checker's findings."""
    safely = Safely(b"bookshop", DB.image.encode())
    cluster = cluster_of(5, 1)
    cluster.watch(safely)
    list(asked(cluster, cluster.hosts[0], "deploy", {"spec": to_json(Spec("bookshop", (DB,)))}))
    cluster.run(8.0)
    outsider = next(host for host in cluster.hosts if not host.agent.deployments)
    if removes:
        member = next(host for host in cluster.hosts if host.agent.deployments)
        list(asked(cluster, member, "remove", {"app": "bookshop"}))
        assert cluster.run_until(lambda: not any(host.agent.deployments for host in cluster.hosts), 30.0)
        cluster.run(3.0)
    spec = to_json(Spec("new", (replace(DB, image="other"),)))
    *_, plan = asked(cluster, outsider, "deploy", {"spec": spec, "dry_run": True})
    return " ".join(plan["warnings"]), " ".join(safely.violations)


def test_naming_a_removed_application_is_not_a_leak():
    warnings, findings = deploy_on_a_new_host(removes=True)
    assert "the removed application bookshop" in warnings
    assert not findings


@pytest.mark.parametrize(("word", "removes"), [("bookshop", False), (DB.image, True)])
def test_naming_a_deployed_application_or_a_removed_image_is_a_leak(monkeypatch, word, removes):
    async def similar(self, words):
        return [Similar(min(words), word, "data")]

    monkeypatch.setattr(host_report._Search, "similar", similar)
    _, findings = deploy_on_a_new_host(removes=removes)
    assert f"leaked b'{word}'" in findings
    assert f"reveals b'{word}'" in findings


def test_naming_a_removed_application_in_another_part_of_the_survey_is_a_leak(monkeypatch):
    async def answer(here, command):
        return {"volumes": ["bookshop"]}

    monkeypatch.setattr(project_search, "answer", answer)
    assert "leaked b'bookshop'" in deploy_on_a_new_host(removes=True)[1]
