"""The connections of the nng transport: dialling, framing, flow control and recovery."""
