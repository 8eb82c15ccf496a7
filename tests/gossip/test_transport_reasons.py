"""The reasons for an unreachable peer that callers match. Third-party transports report these exact strings."""

from __future__ import annotations

from gossip import transport


def test_the_reasons_that_callers_match_never_change() -> None:
    assert transport.NOT_TRUSTED == "not trusted"
    assert transport.HUNG_UP == "it hung up"
    assert transport.PEER_CLOSED == "hung up"
    assert transport.REFUSED == "connection refused"
    assert transport.TIMED_OUT == "timed out"
    assert transport.NOT_GARY == "not a Gary node"
    assert transport.NOT_GARY_PREFIXES == ("protocol", "not gary", "not a gary")


def test_the_reasons_that_transports_report_match_their_patterns() -> None:
    assert transport.NOT_GARY.lower().startswith(transport.NOT_GARY_PREFIXES)
    assert transport.PEER_CLOSED in transport.HUNG_UP
