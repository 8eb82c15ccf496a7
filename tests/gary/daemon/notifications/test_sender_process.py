"""Messages reach real servers, a URL can do nothing else, and no error reveals it."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from gary.core.io.io_requests import IoFailure
from gary.core.notifications.io_requests import CheckUrl, MeasureDisks, Message, SendMessage
from gary.daemon.notifications import sender_process
from gary.daemon.notifications.delivery import Notifications
from tests.inboxes import mail_server, webhook

pytestmark = pytest.mark.filterwarnings("ignore:.imghdr. is deprecated:DeprecationWarning")  # Apprise imports it.

MESSAGE = {"title": "n1 is down", "body": "Check <it> & more.\nRun: gary nodes", "is_alarm": True}
MAIL = "mailto://127.0.0.1:{port}?from=gary@example.org&to=canary@example.org"
WEB = ["http://127.0.0.1:{port}/canary", "json://127.0.0.1:{port}/canary", "ntfy://127.0.0.1:{port}/canary"]


def send(url: str, port: int) -> str:
    return sender_process.run(
        {"action": "send", "url": url.format(port=port), "is_heartbeat": False, "message": MESSAGE}
    )


def check(url: str, *, is_heartbeat: bool = False) -> str:
    return sender_process.run({"action": "check", "url": url, "is_heartbeat": is_heartbeat})


@pytest.mark.parametrize("url", [*WEB, MAIL])
@pytest.mark.long
def test_a_message_arrives_as_plain_text_and_a_refusal_gives_only_its_status(url: str) -> None:
    with mail_server() if url == MAIL else webhook() as inbox:
        assert send(url, inbox.port) == ""
        (letter,) = inbox.letters
        assert (letter.title, letter.body.splitlines()) == (MESSAGE["title"], MESSAGE["body"].splitlines())
        inbox.status = 554 if url == MAIL else 403
        assert send(url, inbox.port) == ("SMTP status 554" if url == MAIL else "HTTP status 403")


@pytest.mark.parametrize("url", [f"discord://{'1' * 18}/{'t' * 64}", "mmost://127.0.0.1:{port}/token"])
def test_a_chat_service_gets_no_mention_and_no_markup(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from apprise.plugins.discord import NotifyDiscord

    message = {
        "title": "a_b_c failed",
        "body": "x@everyone @all <@1> [a](http://b) **c** root@node-1",
        "is_alarm": True,
    }
    with webhook() as inbox:
        monkeypatch.setattr(NotifyDiscord, "notify_url", f"http://127.0.0.1:{inbox.port}")
        job = {"action": "send", "url": url.format(port=inbox.port), "is_heartbeat": False, "message": message}
        assert sender_process.run(job) == ""
    assert inbox.letters[0].body.replace("\N{ZERO WIDTH SPACE}", "!").splitlines() == [
        r"a\_b\_c failed",
        r"x@!everyone @!all \<@!1\> \[a\](http://b) \*\*c\*\* root@node-1",
    ]


def test_a_message_goes_to_the_thread_in_a_discord_webhook(monkeypatch: pytest.MonkeyPatch) -> None:
    from apprise.plugins.discord import NotifyDiscord

    url = f"https://discord.com/api/webhooks/{'1' * 18}/{'t' * 64}?thread_id=42"
    with webhook() as inbox:
        monkeypatch.setattr(NotifyDiscord, "notify_url", f"http://127.0.0.1:{inbox.port}")
        assert sender_process.run({"action": "send", "url": url, "is_heartbeat": False, "message": MESSAGE}) == ""
    assert inbox.letters[0].to.endswith("?thread_id=42")


def test_pagerduty_gets_an_incident_for_each_problem_and_its_resolution(monkeypatch: pytest.MonkeyPatch) -> None:
    from apprise.plugins import pagerduty

    parts = [MESSAGE | {"key": "a"}, MESSAGE | {"key": "b", "is_alarm": False}]
    job = {
        "action": "send",
        "url": "pagerduty://key@token",
        "is_heartbeat": False,
        "message": MESSAGE | {"parts": parts},
    }
    with webhook() as inbox:
        monkeypatch.setitem(pagerduty.PAGERDUTY_API_LOOKUP, "us", f"http://127.0.0.1:{inbox.port}")
        assert sender_process.run(job) == ""
        events = {letter.fields["dedup_key"]: letter.fields["event_action"] for letter in inbox.letters}
        inbox.status = 429
        assert sender_process.run(job) == "HTTP status 429"
    assert events == {"a": "trigger", "b": "resolve"}


@pytest.mark.parametrize("url", [*WEB, MAIL])
def test_a_closed_port_gives_the_error_of_the_system(url: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert send(url, closed.getsockname()[1]) == "connection refused"


def test_a_redirect_is_not_taken_for_a_delivery() -> None:
    with webhook() as inbox:
        inbox.status = 302
        assert send(WEB[0], inbox.port) == "HTTP status 302"


@pytest.mark.parametrize(
    "url",
    [
        *("canary", "://canary", "file:///canary", "syslog://canary", "macosx://canary", "dbus://canary"),
        *("https://", "http://canary:port/", "http://[canary/", "slack://", "tgram://canary", "mailto://canary"),
        *(
            f"slack://T1/B2/canary?{option}=/canary"
            for option in ("template", "TEMPLATE", "t%65mplate", "a=b;template")
        ),
        "https://hooks.slack.com/services/T1/B2/canary?template=/canary",
        *(f"mailtos://me:canary@example.org?{option}" for option in ("pgpprv=/canary", "pgp=sign", "wkd=yes")),
        "json://example.org/canary?optional=yes",
    ],
)
def test_a_url_that_is_invalid_or_names_a_local_resource_is_refused_without_quoting_it(url: str) -> None:
    assert (error := check(url))
    assert "canary" not in error


def test_the_documented_kinds_of_urls_are_valid_and_a_heartbeat_needs_a_web_address() -> None:
    urls = ["ntfys://ntfy.sh/topic", "https://ntfy.sh/topic", "https://hooks.slack.com/services/T1/B2/C3"]
    urls += ["mailtos://me:secret@mail.example.org?to=you@example.org", "tgram://123456:abc/-100123"]
    assert [check(url) for url in urls] == [""] * len(urls)
    assert [bool(check(url, is_heartbeat=True)) for url in urls[:2]] == [True, False]


def test_apprise_has_every_allowed_scheme() -> None:
    from apprise.manager_plugins import NotificationManager

    assert set(sender_process.SERVICES) <= set(NotificationManager().schemas())


@pytest.mark.long
async def test_a_server_that_never_answers_delays_no_other_message_and_its_process_ends(tmp_path: Path) -> None:
    with webhook() as inbox, socket.create_server(("127.0.0.1", 0)) as silent:
        sender = Notifications(tmp_path, {}, timeout_s=10.0)
        url = WEB[0].format(port=silent.getsockname()[1])
        hanging = asyncio.create_task(sender.send(SendMessage(url, Message(**MESSAGE))))
        assert await sender.send(SendMessage(WEB[0].format(port=inbox.port), None)) is None
        assert ([letter.to for letter in inbox.letters], hanging.done()) == (["/canary"], False)
        assert (
            await sender.check_url(CheckUrl("ftp://canary", is_heartbeat=True)) == "expected a scheme from http, https"
        )
        assert await hanging == IoFailure("no response within 10 s")
        silent.settimeout(1.0)
        connection, _ = silent.accept()
        with connection, connection.makefile("rb") as request:
            connection.settimeout(1.0)
            assert b"n1 is down" in request.read()


async def test_the_disk_of_the_state_directory_is_measured(tmp_path: Path) -> None:
    (disk,) = await Notifications(tmp_path, {}).measure_disks(MeasureDisks())
    assert (disk.path, 0 < disk.free_bytes < disk.total_bytes) == (str(tmp_path), True)
