"""The parts of a node that its tasks need, with time, IO and peers under the test's control."""

from __future__ import annotations

from itertools import count

import msgpack

from gary.core.clock import Clock
from gary.core.io.io_requests import IoRequests
from gary.core.messaging.messages import Response
from gary.core.messaging.rpc import Requests
from gary.core.tasks import Tasks


class TaskHost:
    """``asked`` has the IO requests so far, and ``sent`` the messages to other nodes."""

    def __init__(self):
        numbers = count(1)
        self.asked, self.sent, self._alarms = [], [], []
        self.clock = Clock(self._set_alarms, numbers.__next__)
        self.questions = IoRequests(numbers.__next__, self.asked.extend)
        self.requests = Requests(lambda node, message: self.sent.append(message), numbers.__next__, self.clock.after)
        self.tasks = Tasks("here", self.clock, self.questions, self.requests, self._run_here)

    async def _run_here(self, operation, arguments):
        return {"ran": operation.name}

    def _set_alarms(self, alarms):
        self._alarms += [(self.clock.now + each.delay_s, each.alarm.token) for each in alarms]

    def wait(self, seconds):
        until = self.clock.now + seconds
        while self._alarms and min(self._alarms)[0] <= until:
            self._alarms.remove(due := min(self._alarms))
            self.clock.now = due[0]
            self.clock.passed(due[1])
        self.clock.now = until

    def respond(self, node, request, item, sequence=0, last=True):
        self.requests.response(node, Response(request.id, sequence, last, msgpack.packb(item)))
