"""Tests of cluster invitations: use limits, expiry, revocation and persistence."""

from __future__ import annotations

import pytest

from gary.core.access.trust.invitations import (
    OPEN_MAX,
    REMEMBERED_S,
    ClusterInvitation,
    Invitations,
    TooManyInvitations,
)
from gary.storage.base import Table, Write
from gary.storage.memory import MemoryStorage
from tests.gary.facts import A, B, C

ONE = ClusterInvitation("1" * 32, 2, 1000, vouches=True)


class Disk:
    def __init__(self) -> None:
        self._storage = MemoryStorage()

    def write(self, writes: list[Write]) -> None:
        self._storage.write(writes)

    def read(self) -> Invitations:
        return Invitations(self._storage.load().records[Table.TRUST])


def test_an_invitation_admits_a_limited_number_of_nodes_and_admits_those_again() -> None:
    invitations = Invitations({})
    invitations.issue(ONE, 0.0)
    for node in (A, B, A):
        [kept] = invitations
        assert kept.why_not(node, 10.0) == ""
        invitations.admit(ONE.id, node)
    [kept] = invitations
    assert kept.why_not(C, 10.0) == "the invitation has reached its maximum number of uses"
    assert kept.why_not(B, 10.0) == ""
    assert not kept.is_open(10.0)


def test_an_invitation_is_invalid_after_it_expires_or_is_revoked() -> None:
    invitations = Invitations({})
    invitations.issue(ONE, 0.0)
    [kept] = invitations
    assert kept.why_not(A, 999.0) == ""
    assert "expired" in kept.why_not(A, 1000.0)
    invitations.admit(ONE.id, A)
    invitations.revoke(ONE.id)
    [kept] = invitations
    assert "revoked" in kept.why_not(A, 10.0)


def test_issuing_using_and_revoking_are_saved_to_disk() -> None:
    disk, invitations = Disk(), Invitations({})
    disk.write(invitations.issue(ONE, 0.0))
    assert list(disk.read()) == [ONE]
    disk.write(invitations.admit(ONE.id, A))
    assert invitations.admit(ONE.id, A) == []
    disk.write(invitations.revoke(ONE.id))
    assert list(disk.read()) == list(invitations)
    disk.write(invitations.forget_all())
    assert list(disk.read()) == []


def test_invitations_are_bounded_and_deleted_a_month_after_they_expire() -> None:
    disk, invitations = Disk(), Invitations({})
    for number in range(OPEN_MAX):
        disk.write(invitations.issue(ClusterInvitation(f"{number:032x}", 1, 1000, vouches=True), 0.0))
    with pytest.raises(TooManyInvitations):
        invitations.issue(ONE, 0.0)
    later = 1000.0 + REMEMBERED_S
    disk.write(invitations.issue(ClusterInvitation("f" * 32, 1, int(later) + 60, vouches=True), later))
    assert [one.id for one in disk.read()] == ["f" * 32]


@pytest.mark.parametrize("raw", [b"", b"\xc1", b"\x90", b"\x95\x01\x02\x03\x04\x05"])
def test_an_unreadable_invitation_is_ignored(raw: bytes) -> None:
    assert list(Invitations({"invitation/" + "1" * 32: raw})) == []
