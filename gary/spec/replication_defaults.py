"""Carry the top-level ``x-gary.replicate`` to the agent, for services whose Compose keys show no data.

Only the agent can find the data in such a service's image or in a system path. The settings travel in a service label,
which the agent removes before it stores the spec.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Final

from gary.spec.model import Partition, Service, SpecError
from gary.spec.plain_form import plain_service
from gary.spec.replication import Replicate
from gary.spec.schema.application import read_service

LABEL: Final = "gary.replicate"


def with_defaults(service: Service, replicate: Replicate | None, partition: Partition) -> Service:
    """Return ``service`` with the settings that it gets if it has data. None means that it is never replicated."""
    text = json.dumps(plain_service(Service("", replicate=replicate, partition=partition)), sort_keys=True)
    return replace(service, service_labels=tuple(sorted((*service.service_labels, (LABEL, text)))))


def defaults_of(service: Service) -> tuple[Replicate | None, Partition] | None:
    """Return the settings that ``with_defaults`` has added, if any. Raises ``SpecError``."""
    if (text := dict(service.service_labels).get(LABEL)) is None:
        return None
    path = f"services.{service.name}.service_labels.{LABEL}"
    try:
        read = read_service(service.name, json.loads(text), path)
    except (ValueError, RecursionError) as error:
        raise SpecError(path, "must be JSON") from error
    return read.replicate, read.partition


def replicates_by_default(service: Service) -> bool:
    """Whether the service is replicated if it turns out to have data."""
    return (defaults := defaults_of(service)) is not None and defaults[0] is not None


def mentions_replication(service: Service) -> bool:
    """Whether the service has any setting that a deploy must complete or carry over."""
    return bool(service.replicate or service.include_data or defaults_of(service))


def without_defaults(service: Service) -> Service:
    return replace(service, service_labels=tuple(label for label in service.service_labels if label[0] != LABEL))
