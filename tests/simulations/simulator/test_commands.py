"""The simulator's command line."""

import pytest

from simulations.commands import COMMANDS, run


@pytest.mark.parametrize("arguments", [["--help"], *([name, "--help"] for name in COMMANDS)])
def test_every_command_has_help(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exited:
        run(arguments)
    assert exited.value.code == 0
    assert "usage: python -m simulations" in capsys.readouterr().out
