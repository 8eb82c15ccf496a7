"""Tests of the table from IO requests to their handlers."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from dataclasses import is_dataclass
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import Any, get_args
from unittest.mock import Mock

import pytest

import gary.core
from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.io.address_requests import ReleaseAddress
from gary.core.io.base import IoRequest
from gary.core.io.certificate_requests import IssuerRequest
from gary.core.io.io_requests import InstallCredentials, IoFailure, RemoveVolume
from gary.daemon.access.connections import HostConnections
from gary.daemon.containers.resources import HostResources
from gary.daemon.data_handlers import HostData
from gary.daemon.images.content import HostContent
from gary.daemon.io_handlers import HANDLERS, IoHandlers
from gary.daemon.networks.cluster_sockets import HostSockets
from gary.daemon.networks.private_networks import HostNetworks
from gary.daemon.past.host_past import HostPast
from gary.daemon.uploads.mounts import Files
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.errors import EngineUnavailable
from gossip import Transport


def kinds_of_requests() -> Iterator[type[IoRequest[Any]]]:
    for module in walk_packages(gary.core.__path__, "gary.core."):
        for _, kind in inspect.getmembers(import_module(module.name), inspect.isclass):
            if kind.__module__ == module.name and issubclass(kind, IoRequest) and is_dataclass(kind):
                yield kind


@pytest.fixture
def engine() -> Mock:
    return Mock(DockerRuntime)


@pytest.fixture
def io(tmp_path: Path, engine: Mock) -> IoHandlers:
    config, runtimes = AgentConfig(tmp_path), {"docker": engine}
    content, files = HostContent(config, runtimes, Mock()), Files(config, runtimes, Policy())
    return IoHandlers(
        state_dir=tmp_path,
        runtimes=runtimes,
        connections=HostConnections(Mock(), Mock(), Mock(Transport), content),
        resources=HostResources("node", tmp_path, runtimes),
        networks=HostNetworks(tmp_path, runtimes, None),
        sockets=HostSockets(tmp_path),
        content=content,
        files=files,
        data=HostData(config, runtimes, Policy(), files, content),
        past=HostPast(tmp_path, runtimes, Mock()),
    )


def test_every_request_has_exactly_one_handler() -> None:
    assert sorted(kind.__name__ for kind in kinds_of_requests()) == sorted(HANDLERS)


def test_every_handler_takes_its_kind_of_request(io: IoHandlers) -> None:
    for kind in kinds_of_requests():
        handler = io.handler_of(kind)
        expected = ["IssuerRequest"] if kind in get_args(IssuerRequest) else [base.__name__ for base in kind.mro()]
        assert inspect.iscoroutinefunction(handler), kind
        assert inspect.signature(handler).parameters["request"].annotation in expected


async def test_an_expected_error_becomes_a_failure_and_a_bug_is_raised(io: IoHandlers, engine: Mock) -> None:
    error = EngineUnavailable("docker", "it is down")
    engine.remove_volume.side_effect = error, ZeroDivisionError
    assert await io.answer(RemoveVolume("docker", "data")) == IoFailure(str(error))
    with pytest.raises(ZeroDivisionError):
        await io.answer(RemoveVolume("docker", "data"))


async def test_a_missing_permission_for_addresses_is_explained(io: IoHandlers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(io.addresses, "host_addresses", Mock(side_effect=PermissionError))
    assert "run it as root" in str(await io.answer(ReleaseAddress("192.0.2.1")))


async def test_new_credentials_are_used_for_transfers_too(io: IoHandlers) -> None:
    credentials = Mock()
    assert await io.answer(InstallCredentials(credentials)) is None
    assert io.content.credentials is credentials
