"""The table of ``gary volumes``."""

from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

VOLUME = {"name": "shop_data", "deployment": "shop", "slot": "setup/1", "size_bytes": None, "in_use": False}


def test_a_volume_is_listed_with_the_replicas_that_need_it(agent: AgentDouble, commands: PreparedCommands) -> None:
    volumes = [VOLUME | {"needed_by": slots, "is_newest": False} for slots in (["db/1", "web/1"], [])]
    commands.answers = {"volumes": {"volumes": volumes, "stores": [], "failures": {}}}
    rows = [" ".join(line.split()) for line in gary(agent, "volumes").output.splitlines()[-2:]]
    assert rows == ["shop_data shop/db/1, shop/web/1 kept", "shop_data shop/setup/1 left"]
