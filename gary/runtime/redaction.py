"""Keep a service's passwords out of a runtime's errors, which reach status, events, notifications and the log. No IO.

Any argument, variable, volume option or log option may be a password. Engines quote them whole, escaped or in part, so
each such value is removed, and so is each of its parts between separators. What ``gary status`` shows anyway, such as
an image, a mount's path or a port, stays. So do the name of the program and the addresses of servers, which are the
usual causes of an error.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from gary.spec import Service

HIDDEN: Final = "***"
PART_CHARACTERS_MIN: Final = 4
"""A shorter part occurs everywhere by chance. It is removed only together with its neighbours."""
_PROGRAM: Final = re.compile(r"[\w./][\w./+-]*(?=\s|\Z)")
_SEPARATORS: Final = (r"[\s,]+", r"""[\s,=:@/;&?%"'`\\()\x00-\x1f]+""")
_PLAIN_OPTION: Final = re.compile(r"(?:addr|port|(?:nfs)?vers|proto)=[\w.:-]*|r[ow]|r?bind|soft|hard|nolock")
_MOUNT_OPTIONS: Final = re.compile(r"(?<=, data: ).*(?=: [^:]*\Z)", re.DOTALL)
_URL_CREDENTIALS: Final = re.compile(r"(?<=://)[^\s/]*(?=@)")
_HOST: Final = r"(?P<host>[a-z0-9][a-z0-9_.-]*|\[[0-9a-f:]+\])(?::(?P<port>[0-9]{1,5}))?"
_URL_SERVER: Final = re.compile(rf"""(?<![^\s="'])(?P<scheme>[a-z][a-z0-9+]*://)(?:[^\s/?#]*@)?{_HOST}(?![^\s/?#"'])""")
_LOCAL_OR_IP: Final = re.compile(r"(?<![\w.])(?:localhost|[0-9]{1,3}(?:\.[0-9]{1,3}){3})(?::[0-9]{1,5})?(?![\w.])")
_ESCAPE: Final = re.compile(r"""\\(?:[\\'"abfnrtv]|x[0-9a-f]{2}|u[0-9a-f]{4}|U00(?:0[0-9a-f]|10)[0-9a-f]{4})""")
"""The escape sequences in the quoted strings of Go and Python."""


@dataclass(frozen=True, slots=True)
class Confidential:
    """The ``values`` that an error must not show, except as far as they occur in the ``public`` text."""

    values: tuple[str, ...] = ()
    public: str = ""

    @classmethod
    def of(
        cls, commands: Iterable[Sequence[str]], values: Iterable[str] = (), public: Iterable[object] = ()
    ) -> Confidential:
        """Collect ``values`` and the arguments of ``commands``, each of which begins with its program."""
        hidden, shown = list(values), list(map(str, public))
        for first, *arguments in filter(None, commands):
            program = found[0] if (found := _PROGRAM.match(first)) else ""
            shown.append(program)
            hidden += (first.removeprefix(program).strip(), *arguments)
        return cls(tuple(hidden), "\n".join(shown))

    @classmethod
    def of_service(cls, service: Service) -> Confidential:
        hooks, test = (*service.post_start, *service.pre_stop), service.healthcheck.test if service.healthcheck else ()
        commands = [(*(service.entrypoint or ()), *(service.command or ())), test[1:], *(h.command for h in hooks)]
        pairs = (*service.environment, *(pair for hook in hooks for pair in hook.environment))
        values = [*(value for _, value in pairs), *log_values(service.log_options)]
        public: list[object] = [service.name, service.image, service.user, service.working_dir, service.log_driver]
        public += (each for port in service.ports for each in (port.host_ip, port.host, port.container))
        public += (device.source for device in service.devices)
        for mount in service.mounts:
            public += (mount.source, mount.target, mount.external_name, mount.driver)
            for name, value in mount.options:
                for item in value.split(",") if name == "o" else (value,):
                    is_path = name == "device" and not re.search(r"[@?=]", item)
                    (public if name == "type" or is_path or _PLAIN_OPTION.fullmatch(item) else values).append(item)
        return cls.of(commands, values, public)

    def removed_from(self, error: str) -> str:
        """Return ``error`` without these values, the options of a mount and the credentials in any URL.

        Call it before shortening the error, because a value that was cut is not recognized.
        """
        spans = [found.span() for found in _URL_CREDENTIALS.finditer(error)]
        if options := _MOUNT_OPTIONS.search(error):
            items = re.compile(r"[^,]+").finditer(error, *options.span())
            spans += (item.span() for item in items if not _PLAIN_OPTION.fullmatch(item[0]))
        for text, starts in ((error, range(len(error) + 1)), _unescaped(error)):
            addresses = list(self._addresses(text))
            spans += (
                (starts[start], starts[end])
                for start, end in self._occurrences(text)
                if not any(first <= start and end <= last for first, last in addresses)
            )
        kept, position = list[str](), 0
        for start, end in sorted(spans):
            if not kept or error[position:start].strip(" ,"):
                kept += (error[position:start], HIDDEN)
            position = max(position, end)
        return "".join((*kept, error[position:]))

    def _addresses(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield where ``text`` names a server. A host or a port that is also a whole value may be a password."""
        yield from (found.span() for found in _LOCAL_OR_IP.finditer(text))
        names = set[str]()
        for url in (url for value in self.values for url in _urls(value)):
            server = url[0][url.start("host") - url.start() :]
            names |= {url["scheme"], url["scheme"] + server} | {server, url["host"], url["port"]} - {None, *self.values}
        for name in filter(text.__contains__, names):
            end = "" if name.endswith("/") else r"(?![\w@-])"
            yield from (found.span() for found in re.finditer(rf"(?<![\w-]){re.escape(name)}{end}", text))

    def _occurrences(self, text: str) -> Iterator[tuple[int, int]]:
        whole = set(self.values)
        parts = {part for value in whole for separator in _SEPARATORS for part in re.split(separator, value)}
        for part in whole | parts:
            if len(part) < PART_CHARACTERS_MIN or part not in text or part in self.public:
                continue
            # A word of a script, such as "file", also occurs in the engine's own sentences.
            may_be_prose = part.isalpha() and part.islower()
            pattern = re.escape(part) if not may_be_prose else rf"(?<![a-z]){part}(?![a-z])"
            for found in re.finditer(pattern, text):
                is_prose = may_be_prose and part not in whole and _is_between_words(text, *found.span())
                if not is_prose:
                    yield found.span()


def log_values(options: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield the values of a log driver's options, with an address such as ``logs:24224`` as a URL."""
    for name, value in options:
        yield f"tcp://{value}" if name.endswith("-address") and re.fullmatch(_HOST, value) else value


def _urls(value: str) -> Iterator[re.Match[str]]:
    """Yield each URL up to its server's end. A later ``@`` may end a password that has a slash or a space."""
    last_at = value.rfind("@")
    return (url for url in _URL_SERVER.finditer(value) if url.end() > last_at)


def _is_between_words(text: str, start: int, end: int) -> bool:
    """Whether this part of ``text`` stands in a sentence, and neither in quotes nor after a command's option."""
    is_quoted = text.count('"', 0, start) % 2 == 1 or re.search(r"(?<!\S)--?\w[\w-]* \Z", text[:start]) is not None
    return not is_quoted and text[start - 1 : start] in " \n" and text[end : end + 1] in " \n:,"


def _unescaped(error: str) -> tuple[str, Sequence[int]]:
    """Return ``error`` without escape sequences, and where in ``error`` each character of the result begins."""
    characters = list(re.finditer(f"{_ESCAPE.pattern}|.", error, re.DOTALL))
    text = "".join(each[0].encode().decode("unicode_escape") if each[0][1:] else each[0] for each in characters)
    return text, [*(each.start() for each in characters), len(error)]
