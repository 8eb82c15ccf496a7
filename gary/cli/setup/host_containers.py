"""Gary's containers on a host, reached without its agent. Both functions raise ``CommandError``."""

from __future__ import annotations

from importlib.resources import files

from gary.cli.setup.session import Host


def check_engine(host: Host) -> None:
    """Check that the host's Docker answers, if it has one."""
    host.shell.run("list_the_containers", _probe(), host.facts.docker_host)


def stop_containers(host: Host) -> None:
    """Stop them and the plain processes, and check that none is left."""
    host.shell.run("stop_the_containers", _probe(), host.facts.docker_host)


def _probe() -> str:
    return files(__package__).joinpath("container_probe.py").read_text()
