"""A take-over is refused if it would leave a part of the Compose project behind."""

from dataclasses import replace

from gary.runtime.other_containers import OtherMount
from tests.simulations.deploy.test_from_compose import ANONYMOUS, WEB, Project, composed, refusal, request, shop


def test_a_running_container_without_a_service_prevents_a_take_over():
    project = Project()
    project.compose.containers.append(composed("worker"))
    assert "the file has no service for shop-worker-1" in refusal(project.cluster, project.spec, take_over=True)
    project.compose.containers[-1] = composed("worker", is_running=False)
    assert request(project.cluster, project.spec, take_over=True)["created"]


def test_a_replica_loses_its_anonymous_volume_only_if_the_file_has_fewer_replicas():
    project = Project()
    project.compose.containers.append(composed("web", OtherMount("/a", volume=ANONYMOUS.replace("a", "b")), number=2))
    spread = shop(project.db, replace(WEB, ports=(), replicas=2, replicas_per_node_max=1))
    assert "anonymous volumes of shop-web-2" in refusal(project.cluster, spread, take_over=True)
    notes = request(project.cluster, project.spec, take_over=True)["notes"]
    assert any(note.endswith("anonymous volumes of shop-web-2; they are kept") for note in notes)
