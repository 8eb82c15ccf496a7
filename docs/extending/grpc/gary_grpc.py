"""A gRPC transport for Gary. Each connection carries one bidirectional stream: one lane between two nodes.

The client sends its node id, the server replies with its own, and every later message is one frame. With credentials,
TLS verifies both ids. The server reads the common name in the client's certificate. The client uses the target's node
id as the server name, which is an alternative name in that node's certificate. A client that has only an address first
requests the node id there, and then dials that node.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from functools import partial
from typing import TypeAlias

import grpc
import grpc.aio

from gossip.errors import PeerUnreachable, TransportError
from gossip.streams import StreamTransport
from gossip.transport import HUNG_UP, NOT_TRUSTED, SERVER_NAME, TIMED_OUT, Credentials, Lane, TransportConfig

DIAL_TIMEOUT_S = 2.0
SERVICE = "/gary/"
ASK = "ASK"
"""The gRPC method that only returns the server's node id. The other methods are named after the lanes."""
NODE, TARGET = "node", "meant"
"""Metadata keys for the client's node id and the target's node id. The target is empty if only its address is known."""
OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.so_reuseport", 0),  # By default, two servers can bind the same port without an error.
    ("grpc.use_local_subchannel_pool", 1),  # By default, a dial can reuse the state of an earlier one.
    ("grpc.enable_http_proxy", 0),
    ("grpc.keepalive_time_ms", 10_000),  # TCP alone takes minutes to detect a lost or restarted host.
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
]

Call: TypeAlias = "grpc.aio.StreamStreamCall[bytes, bytes]"
Context: TypeAlias = "grpc.aio.ServicerContext[bytes, bytes]"


@contextlib.contextmanager
def translate_errors() -> Iterator[None]:
    """Convert the errors that gRPC raises on a closed stream to ``ConnectionError``."""
    try:
        yield
    except (grpc.RpcError, grpc.aio.BaseError, asyncio.InvalidStateError) as error:
        raise ConnectionError(str(error)) from error


class GrpcWire:
    """One gRPC stream to a peer.

    The client owns a connection (a gRPC channel) for this stream alone. The server's end closes when its handler
    returns.
    """

    def __init__(self, stream: Call | Context, channel: grpc.aio.Channel | None = None) -> None:
        self._stream = stream
        self._channel = channel

    async def read(self) -> bytes | None:
        with translate_errors():
            message = await self._stream.read()
        return message if isinstance(message, bytes) else None

    async def write(self, message: bytes) -> None:
        with translate_errors():
            await self._stream.write(message)

    async def finish(self) -> None:
        if isinstance(self._stream, grpc.aio.StreamStreamCall):
            await self._stream.done_writing()

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close()


def metadata_value(context: Context, name: str) -> str:
    """Return the value of ``name`` in the client's request metadata. The value is not authenticated."""
    return str(dict(context.invocation_metadata() or ()).get(name, ""))


class GrpcTransport(StreamTransport, grpc.GenericRpcHandler):
    """A ``gossip.transport.Transport`` that sends frames between nodes over gRPC streams."""

    def __init__(self, config: TransportConfig) -> None:
        super().__init__(config)
        # gRPC aborts a stream on a message above its limit. With this margin, a slightly oversized frame is only
        # dropped.
        self._options = [*OPTIONS, ("grpc.max_receive_message_length", config.frame_size_bytes_max + 64 * 1024)]
        self._server: grpc.aio.Server | None = None

    # Listening

    async def listen(self, bind: str) -> int:
        server = grpc.aio.server(handlers=[self], options=self._options)
        try:
            port = self._bind(server, bind)
        except RuntimeError as error:
            raise TransportError(f"cannot listen at {bind}: {error}") from error
        await server.start()
        self._server = server
        return port

    async def hang_up(self, patience_s: float) -> None:
        if self._server is not None:
            await self._server.stop(patience_s or None)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[bytes, bytes] | None:
        """Return the handler for the requested gRPC method, or None. Without serializers, messages are raw bytes."""
        method = handler_call_details.method.removeprefix(SERVICE)
        if method == ASK:
            return grpc.stream_stream_rpc_method_handler(self._answer)
        if method in Lane.__members__:
            return grpc.stream_stream_rpc_method_handler(partial(self._serve, Lane[method]))
        return None

    async def _answer(self, _: object, context: Context) -> str:
        """Send this node's id to the client and return the client's id. Abort the call if the client is refused."""
        node = self._client_id(context)
        if not node or not self.admits(node):
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "the server does not admit this node")
        if metadata_value(context, TARGET) not in ("", self.config.node):
            await context.abort(grpc.StatusCode.NOT_FOUND, f"the address belongs to another node: {self.config.node}")
        await context.write(self.config.node.encode())
        return node

    async def _serve(self, lane: Lane, requests: object, context: Context) -> None:
        with contextlib.suppress(grpc.aio.BaseError):  # The client disconnected.
            node = await self._answer(requests, context)
            await self.accept(node, context.peer(), lane, GrpcWire(context))

    # Dialling

    async def ask(self, address: str) -> str:
        channel, _, node = await self._call(address, "", ASK)
        await channel.close()
        return node

    async def dial(self, address: str, node: str, lane: Lane) -> GrpcWire:
        channel, call, _ = await self._call(address, node, lane.name)
        return GrpcWire(call, channel)

    async def _call(self, address: str, node: str, method: str) -> tuple[grpc.aio.Channel, Call, str]:
        """Call ``method`` on ``node``, or on any node at ``address`` if empty. Return the channel, stream and server's
        id.
        """
        channel = self._channel(address, node or SERVER_NAME)
        call: Call = channel.stream_stream(SERVICE + method)(metadata=((NODE, self.config.node), (TARGET, node)))
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                name = await call.read()
            if isinstance(name, bytes):
                return channel, call, name.decode(errors="replace")
            reason = HUNG_UP
        except grpc.aio.AioRpcError as error:
            reason = self._reason(error.details() or "")
        except TimeoutError:
            reason = TIMED_OUT
        except asyncio.CancelledError:
            await channel.close()
            raise
        await channel.close()
        raise PeerUnreachable(reason)

    # Authentication

    async def check(self, credentials: Credentials) -> None:
        """Validate ``credentials`` by starting and stopping a temporary server, because gRPC checks them only when it
        binds.
        """
        server = grpc.aio.server()
        try:
            server.add_secure_port("localhost:0", _server_credentials(credentials))
        except RuntimeError as error:
            raise TransportError("invalid TLS credentials: gRPC rejected them without giving a reason") from error
        await server.start()
        await server.stop(None)

    def _bind(self, server: grpc.aio.Server, bind: str) -> int:
        if self.config.credentials is None:
            return server.add_insecure_port(bind)
        return server.add_secure_port(bind, _server_credentials(self.config.credentials))

    def _client_id(self, context: Context) -> str:
        if self.config.credentials is None:
            return metadata_value(context, NODE)
        names = tuple(context.auth_context().get("x509_common_name", ()))
        return names[0].decode(errors="replace") if len(names) == 1 else ""

    def _channel(self, address: str, server: str) -> grpc.aio.Channel:
        credentials = self.config.credentials
        if credentials is None:
            return grpc.aio.insecure_channel(address, self._options)
        options = [*self._options, ("grpc.ssl_target_name_override", server)]
        return grpc.aio.secure_channel(address, _client_credentials(credentials), options)

    def _reason(self, details: str) -> str:
        if self.config.credentials is None:
            return details
        if "Hostname Verification" in details:
            return "the server's certificate does not name the expected node"
        if "handshake failed" in details or "Socket closed" in details:
            return f"{NOT_TRUSTED}: one side rejected the other's certificate, or the peer does not use TLS"
        return details


def _server_credentials(credentials: Credentials) -> grpc.ServerCredentials:
    key_and_certificate = (credentials.key.encode(), credentials.certificate.encode())
    return grpc.ssl_server_credentials(
        [key_and_certificate], "".join(credentials.roots).encode(), require_client_auth=True
    )


def _client_credentials(credentials: Credentials) -> grpc.ChannelCredentials:
    roots = "".join(credentials.roots).encode()
    return grpc.ssl_channel_credentials(roots, credentials.key.encode(), credentials.certificate.encode())
