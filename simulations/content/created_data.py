"""Simulate the requests for ``gary remove --volumes`` (``gary.core.io.purge_requests``)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from gary.core.io.purge_requests import CreatedData, DeleteCreatedData, ListCreatedData
from gary.spec.host_data import APPLICATIONS_DIRECTORY, application_directory, is_within
from simulations.clock import Clock
from simulations.content.data_copies import STEP_S, Steps, users_of
from simulations.content.images import ContentFailed
from simulations.host import Host


class CreatedDataHandlers:
    """The handlers of all hosts. ``engine(host)`` waits for a response of the host's container engine."""

    def __init__(self, clock: Clock, engine: Callable[[Host], Steps[None]]) -> None:
        self._clock = clock
        self._engine = engine
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            ListCreatedData: self._list,
            DeleteCreatedData: self._delete,
        }

    def _list(self, host: Host, request: ListCreatedData) -> Steps[tuple[CreatedData, ...]]:
        yield from self._engine(host)
        data, id = host.data, request.deployment
        names = (each.application for each in data.requests.values() if each.labels.deployment == id)
        keys = sorted(key for key in data.contents if data.owners.get(key) == id and key[0] != "/")
        application = next(names, "") or next((key.partition("_")[0] for key in keys if "_" in key), "")
        found = [
            CreatedData(key, application, key.startswith(f"{id}:"), user=self._user(host, id, key)) for key in keys
        ]
        paths = (key for key in (*data.contents, *host.files.own) if key.startswith(f"{APPLICATIONS_DIRECTORY}/"))
        directories = sorted({key.removeprefix(APPLICATIONS_DIRECTORY).split("/")[1] for key in paths})
        return (*found, *(CreatedData(application_directory(name), name) for name in directories))

    def _user(self, host: Host, id: str, key: str) -> str:
        return next((each.name for each in users_of(host, {key}, self._clock.now) if each.labels.deployment != id), "")

    def _delete(self, host: Host, request: DeleteCreatedData) -> Steps[None]:
        yield from self._engine(host)
        data = host.data
        if any(staged.request.owner.deployment == request.deployment for staged in data.staged.values()):
            raise ContentFailed("its unfinished copy has not been removed")
        if users_of(host, request.names, self._clock.now):
            raise ContentFailed("a container uses a volume")
        for name in request.names:
            for records in (data.contents, data.owners, data.received, host.files.own):
                for key in [key for key in records if is_within(key, name)]:
                    del records[key]
            data.replaced[name] += 1
            yield STEP_S  # The agent may die between two volumes.
