"""A deploy that omits a ``--profile`` does not remove the services that an earlier one has started with it."""

import pytest

from gary.model.errors import CommandError, ErrorCode
from tests.gary.cli.support import DEPLOYED, a_slot, a_status, gary

FILE = "name: shop\nservices:\n  web: {image: nginx}\n  stats: {image: nginx, profiles: [metrics]}\n"
WEB = a_slot("web/1", "healthy")


@pytest.mark.parametrize(
    ("status", "flags", "is_deployed"),
    [
        (a_status("whole", WEB, a_slot("stats/1", "healthy")), (), False),
        (a_status("degraded", WEB, a_slot("stats/1", "held")), (), False),
        (a_status("whole", WEB, a_slot("stats/1", "healthy")), ("--profile", "metrics"), True),
        (a_status("whole", WEB, a_slot("stats/1", "healthy", job="completed")), (), True),
        (a_status("whole", a_slot("stats/1", "withdrawn"), services=[{"name": "stats", "stopped": True}]), (), True),
        (a_status("whole", WEB), (), True),
        (CommandError(ErrorCode.NOT_FOUND, "no such deployment"), (), True),
    ],
)
def test_a_deploy_is_refused_while_a_skipped_service_is_deployed(
    agent, commands, tmp_path, monkeypatch, status, flags, is_deployed
):
    monkeypatch.setenv("PATH", str(tmp_path))
    (file := tmp_path / "compose.yaml").write_text(FILE)
    commands.answers = {"status": status, "deploy": DEPLOYED}
    result = gary(agent, "deploy", file, "--detach", *flags)
    assert ("deploy" in dict(commands.asked), result.exit_code) == (is_deployed, 0 if is_deployed else 5)
    assert ("stop shop/stats" in result.stderr) is not is_deployed
