"""The ``gary doctor`` check for a proxy that ``gary https`` of Gary 0.16 has deployed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity

_OLD_RETRY_LOOP: Final = 'while sleep "${RETRY_S:-900}"'
"""Only the file of 0.16 has this in its entrypoint. Its user may have edited the rest."""


def outdated(facts: HostFacts) -> Iterable[Finding]:
    for application, service in facts.proxies:
        if not any(_OLD_RETRY_LOOP in word for word in service.entrypoint or ()):
            continue
        why = "it cuts uploads after 60 s, and retries a failed certificate until Let's Encrypt pauses the name"
        if service.ingress:
            why = f"every client has a private address, so routes for the LAN are open to the internet; {why}"
        command = " --address ".join(("gary https", *service.floating_addresses[:1]))
        remedy = f"repeat your edits in the output of '{command} --print', and deploy that"
        if application == "edge" and not service.address_claim:
            remedy = (
                f"if you have edited its file, {remedy}; otherwise run this, which keeps the certificates: {command}"
            )
        yield Finding("proxy", Severity.WARNING, f"the proxy of {application} is from Gary 0.16", why, remedy)
