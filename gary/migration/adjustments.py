"""Turn the adjustments of format 8 into the registers of the newest generation. No IO.

An adjustment says when a scale, stop, start or restart has set something. Members applied it to any generation with an
earlier clock. The other generations need no record: each has written all its registers at the time of its clock, and
has replaced the earlier ones. So hosts whose copies differ merge their newest generations as format 8 would have, and
a copy that is merely behind adds nothing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import REGISTERS, SPECS, Fact, Facts, Place
from gary.core.deployments.documents.fact_values import pack, unpack
from gary.core.deployments.generations.register_records import Key, Registers, Setting, Write, encode_registers
from gary.core.deployments.generations.registers import assumed
from gary.model.identity import Generation

ADJUSTMENTS: Final = "adjustments"
_SETTINGS: Final = {
    "replicas": Setting.REPLICAS,
    "stopped": Setting.STOPPED,
    "paused": Setting.BACKUP,
    "service_labels:gary.restart": Setting.RESTART,
    "labels:gary.restart": Setting.RECREATE,
    "service_labels:gary.started": Setting.START,
}


def registers_fact(new: Document, adjustments: Facts) -> dict[Place, Fact]:
    """Return the fact to add to the migrated document ``new``, if any. Raises one of ``UNREADABLE``."""
    state = new.state
    if not adjustments or state.effective is None or state.spec is None:
        return {}
    newest, known = state.effective, assumed(state.effective, state.spec)
    seen, writes = dict(known.seen), dict(known.writes)
    for fact in adjustments.values():
        service, setting, value, at, text, *_ = unpack(fact.value)
        command = Generation.parse(str(text))
        seen[command.author] = max(command.clock, seen.get(command.author, 0))
        if at > newest.clock and setting in _SETTINGS and (not service or service in state.services):
            key = Key(service, _SETTINGS[setting])
            write = Write(asked_at=(at, command.author), commands=() if value is None else (command,))
            writes[key] = max(write, writes.get(key, write))
    value = pack(encode_registers(Registers(seen, writes)))
    return {(REGISTERS, f"{newest.author}/{newest}"): replace(new.facts[SPECS, str(newest)], value=value)}
