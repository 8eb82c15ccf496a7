"""Every built-in transport passes the contract tests."""

import pytest

from gossip.memory import MemoryNetwork
from gossip.nng import NngTransport
from gossip.testing import SecureTransportContract, TransportContract
from gossip.transport import Transport, TransportConfig


class TestNng(TransportContract):
    bids_farewell = True

    def create(self, config: TransportConfig) -> Transport:
        return NngTransport(config)


@pytest.mark.long
class TestNngWithCertificates(SecureTransportContract):
    bids_farewell = True

    def create(self, config: TransportConfig) -> Transport:
        return NngTransport(config)


class TestMemory(TransportContract):
    bids_farewell = True

    def setup_method(self) -> None:
        self.network = MemoryNetwork()

    def create(self, config: TransportConfig) -> Transport:
        return self.network.transport(config)
