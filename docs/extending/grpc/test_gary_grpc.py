"""Run Gary's transport contract tests against the gRPC transport."""

from gary_grpc import GrpcTransport

from gossip.testing import SecureTransportContract, TransportContract
from gossip.transport import Transport, TransportConfig


class TestGrpc(TransportContract):
    bids_farewell = True

    def create(self, config: TransportConfig) -> Transport:
        return GrpcTransport(config)


class TestGrpcWithCertificates(SecureTransportContract):
    bids_farewell = True

    def create(self, config: TransportConfig) -> Transport:
        return GrpcTransport(config)
