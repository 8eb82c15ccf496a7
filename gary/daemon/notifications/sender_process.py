"""The process that checks a receiver's URL, or sends one message or heartbeat to it.

It reads its job as JSON from standard input, and prints the error, if any. The libraries put URLs and tokens into
their errors and logs, so only status codes and the system's own error texts are passed on.
"""

from __future__ import annotations

import copy
import json
import logging
import os
import re
import signal
import smtplib
import ssl
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import requests

if TYPE_CHECKING:
    from apprise import NotifyBase

WEB = ("http", "https")
SERVICES = (
    *("ntfy", "ntfys", "slack", "mailto", "mailtos", "json", "jsons", "form", "forms", "discord", "tgram", "pover"),
    *("gotify", "gotifys", "matrix", "matrixs", "mmost", "mmosts", "rocket", "rockets", "zulip", "gchat"),
    *("workflow", "workflows", "signal", "signals", "pagerduty"),
)
"""The schemes of Apprise that are allowed. Some others run programs, or write to the host's desktop or log."""
_SERVICE_HOSTS = ("hooks.slack.com", "discord.com", "discordapp.com", "ntfy.sh", "chat.googleapis.com")
"""Apprise understands the web addresses that these services give to their users."""
_FORBIDDEN = re.compile(r"template|pgp.*|wkd|optional")
"""The options of those services that read or write local files, or that hide a failure."""
_UNESCAPED_CHATS = ("Discord", "Mattermost")
"""These render Markdown, although Apprise sends them text. It escapes the text for the other chat services."""
_CHATS = (*_UNESCAPED_CHATS, "Zulip", "Rocket.Chat", "Slack", "Matrix", "Telegram", "Google Chat")
_MENTION = re.compile(r"(?<!\w)@|@(?=everyone|here|room)")
_MARKUP = re.compile(r"[\\`*_~|\[\]<>#]")
REQUEST_TIMEOUT_S = 15.0
REQUESTS_AT_ONCE = 10
LIFETIME_S = 60
"""The agent kills this process much earlier, unless the agent has died."""


class InvalidUrl(Exception):
    """The message contains no part of the URL."""


class _Cause(logging.Handler):
    """Apprise only logs why it has failed. This keeps the part of the cause that is safe to show."""

    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        if (error := sys.exception()) is not None:
            self.text = self.text or _describe(error)
        elif status := re.search(r"\berror=([1-5][0-9][0-9])\b", record.getMessage()):
            self.text = f"HTTP status {status[1]}"


def run(job: Mapping[str, Any]) -> str:
    """Do the job, and return the error or an empty string."""
    url, message = job["url"], job.get("message") or {}
    try:
        service = _service_for(url, is_heartbeat=job["is_heartbeat"])
    except InvalidUrl as error:
        return str(error)
    if job["action"] == "check":
        return ""
    if service is None:
        return _send_to_web(url, message)
    cause, log = _Cause(), logging.getLogger("apprise")
    log.setLevel(logging.DEBUG)
    log.addHandler(cause)
    if parts := message.get("parts"):
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            is_sent = all(list(pool.map(lambda part: _send_incident(service, part), parts)))
    else:
        is_sent = _send_to_service(service, message)
    return "" if is_sent else cause.text or "the service did not accept the message"


def _service_for(url: str, *, is_heartbeat: bool) -> NotifyBase | None:
    """Return Apprise's service for ``url``, or None for a plain web address. Raises ``InvalidUrl``."""
    scheme, separator, _ = url.lower().partition("://")
    if not separator or scheme not in (WEB if is_heartbeat else (*WEB, *SERVICES)):
        raise InvalidUrl(f"expected a scheme from {', '.join(WEB if is_heartbeat else (*WEB, *sorted(SERVICES)))}")
    try:
        if scheme in WEB and (is_heartbeat or urlsplit(url).hostname not in _SERVICE_HOSTS):
            requests.Request("GET", url).prepare()
            return None
        service = _parse(url)
    except (ValueError, TypeError, requests.RequestException) as error:
        raise InvalidUrl(f"it is not a valid {scheme} URL") from error
    if service is None:
        raise InvalidUrl(f"it is not a valid {scheme} URL")
    return service


def _parse(url: str) -> NotifyBase | None:
    from apprise import Apprise, AppriseAsset, plugins

    parts = plugins.url_to_dict(url)  # type: ignore[no-untyped-call]
    if parts is None or parts["schema"] not in SERVICES:
        return None
    if any(map(_FORBIDDEN.fullmatch, parts.get("qsd", ()))):
        raise InvalidUrl("the options template, pgp, pgppub, pgpprv, wkd and optional are not allowed")
    if parts["schema"] == "discord" and "thread_id" in parts["qsd"]:  # Apprise knows it only by another name.
        parts["thread"] = parts["qsd"]["thread_id"]
    return Apprise.instantiate(parts, AppriseAsset(app_id="Gary", app_desc="Gary", app_url="", image_url_mask=""))


def _send_to_service(service: NotifyBase, message: Mapping[str, Any]) -> bool:
    from apprise import Apprise

    title, body = _as_text(service, message["title"], message["body"])
    return bool(Apprise(service).notify(body, title, _type_of(message), body_format="text"))


def _send_incident(pagerduty: NotifyBase, message: Mapping[str, Any]) -> bool:
    """Open the incident of one problem, or resolve it."""
    own: Any = copy.copy(pagerduty)
    own.action, own.dedup = "trigger" if message["is_alarm"] else "resolve", message["key"]
    return _send_to_service(own, message)


def _as_text(service: NotifyBase, title: str, body: str) -> tuple[str, str]:
    """Keep a chat service from reading mentions and Markdown in a message, which may quote a container's error."""
    name = str(service.service_name)
    if name not in _CHATS:
        return title, body
    title, body = (_MENTION.sub("@\N{ZERO WIDTH SPACE}", text) for text in (title, body))
    if name == "Zulip":  # Its Markdown has no escapes. The title is a topic, which is plain text.
        fence = "`" * max(3, *(len(run) + 1 for run in re.findall("`*", body)))
        return title, f"{fence}text\n{body}\n{fence}"
    if name in _UNESCAPED_CHATS and "format=markdown" not in service.url():  # type: ignore[no-untyped-call]
        title, body = (_MARKUP.sub(r"\\\g<0>", text) for text in (title, body))
    return title, body


def _send_to_web(url: str, message: Mapping[str, Any]) -> str:
    """Post a message in the form of Apprise's ``json://``, or get the URL for a heartbeat."""
    body = {"title": message["title"], "message": message["body"], "type": _type_of(message)} if message else None
    try:
        with requests.request(
            "POST" if body else "GET", url, json=body, timeout=REQUEST_TIMEOUT_S, allow_redirects=False, stream=True
        ) as response:
            return "" if 200 <= response.status_code < 300 else f"HTTP status {response.status_code}"
    except (requests.RequestException, ValueError) as error:
        return _describe(error)


def _type_of(message: Mapping[str, Any]) -> str:
    return "failure" if message["is_alarm"] else "success"


def _describe(error: BaseException) -> str:
    """Describe the innermost cause of ``error`` that the system or a mail server has reported."""
    if (inner := error.__cause__ or error.__context__) is not None:
        return _describe(inner)
    match error:
        case smtplib.SMTPResponseException():
            return f"SMTP status {error.smtp_code}"
        case smtplib.SMTPRecipientsRefused():
            return "the mail server refused the recipient"
        case ssl.SSLCertVerificationError():
            return "the server's TLS certificate is not trusted"
        case ssl.SSLError():
            return "the TLS handshake failed"
        case TimeoutError():
            return "the connection timed out"
        case OSError(errno=int(), strerror=str(text)):
            return text.lower()
    return f"the request failed with {type(error).__name__}"


if __name__ == "__main__":
    signal.alarm(LIFETIME_S)
    if trusted := ssl.get_default_verify_paths().cafile:  # Unlike the bundled list, it has the host's private CAs.
        os.environ.setdefault("REQUESTS_CA_BUNDLE", trusted)
    sys.stdout.write(run(json.load(sys.stdin)))
