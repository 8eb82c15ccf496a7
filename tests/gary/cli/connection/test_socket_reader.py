"""Tests the reader of the agent's responses."""

import _thread
import contextlib
import signal
import socket
import threading

import pytest

from gary.cli.connection.client import UnixConnection


@pytest.mark.long
def test_a_signal_that_has_not_interrupted_the_system_call_still_ends_the_wait(tmp_path):
    with socket.socket(socket.AF_UNIX) as silent, contextlib.ExitStack() as cleanup:
        silent.bind(str(path := tmp_path / "s"))
        silent.listen()
        connection = cleanup.enter_context(contextlib.closing(UnixConnection(path, None)))
        connection.request("GET", "/v1/events")
        cleanup.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        (giving_up := threading.Timer(20.0, silent.close)).start()
        cleanup.callback(giving_up.cancel)
        threading.Timer(0.5, _thread.interrupt_main).start()
        with pytest.raises(KeyboardInterrupt):
            connection.getresponse()
        assert silent.fileno() != -1
