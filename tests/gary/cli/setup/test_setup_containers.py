"""The program that stops a host's containers says when it could not. ``tests/installing`` runs it on real engines."""

import json
import socket
import socketserver
import threading
from http.server import BaseHTTPRequestHandler

import pytest

from gary.cli.setup import container_probe


class StuckEngine(BaseHTTPRequestHandler):
    """Its container survives every signal, like one that waits for a failed disk."""

    def do_GET(self):
        listed = [{"Id": "1", "Names": ["/db"], "Labels": {"gary.name": "db"}}]
        body = listed if self.path == "/containers/json" else {"Config": {"StopTimeout": 0}, "State": {"Running": True}}
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(body).encode())

    def do_POST(self):
        self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")


def test_a_container_that_does_not_stop_is_an_error(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(container_probe, "KILL_TIMEOUT_S", 0)
    with socketserver.UnixStreamServer("engine", StuckEngine) as engine:
        threading.Thread(target=engine.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(SystemExit, match="these still run: db"):
                container_probe.main("stop", "unix://engine")
        finally:
            engine.shutdown()


@pytest.mark.parametrize("action", ["check", "stop"])
def test_an_engine_that_does_not_answer_is_an_error_unless_the_host_has_none(tmp_path, monkeypatch, action):
    monkeypatch.chdir(tmp_path)
    container_probe.main(action, "unix://engine")
    with socket.socket(socket.AF_UNIX) as abandoned:
        abandoned.bind("engine")
    with pytest.raises(SystemExit, match="Docker does not answer at unix://engine; start it"):
        container_probe.main(action, "unix://engine")
