"""Tests that hand-written files parse the same in any encoding and line ending, or fail with a clear cause."""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.access.key_file import UnusableKey, load_key
from gary.cli.exit_codes import BadInput
from gary.cli.nodes.join import _token
from gary.compose import ComposeErrors, load
from gary.config import resolve
from gary.model.errors import ConfigError
from gary.text.text_files import TextFileError, decoded
from gary.text.toml_files import parse_toml
from simulations.scenarios.library import find
from simulations.scenarios.reader import ScenarioError


def _named_in(key: str) -> Callable[[Path], object]:
    return lambda file: load(None, {}, name="app", text=f"services: {{a: {{image: x, {key % file}}}}}")


READERS: dict[str, tuple[str, Callable[[Path], object]]] = {
    "compose": ("# é\nservices:\n  a:\n    image: x\n    user: |\n      é\n      b\n", lambda file: load(file, {})),
    "dotenv": (
        "# é\nA=é\n",
        lambda file: load(None, {}, name="a", text="services: {a: {image: x, user: $A}}", env_files=[file]),
    ),
    "env_file": ('# é\nA=é\nB="one\ntwo"\n', _named_in("env_file: '%s'")),
    "raw env_file": ("A=é\n# é\nB=2\n", _named_in("env_file: [{path: '%s', format: raw}]")),
    "label_file": ("# é\na=é\nb=2\n", _named_in("label_file: '%s'")),
    "seccomp": ('{\n"comment": "é"\n}\n', _named_in("security_opt: ['seccomp:%s']")),
    "settings": ('# é\nname = "one"\n[labels]\nzone = "é"\n', lambda file: resolve({"config": str(file)}, {})),
    "scenario": ('about = "é"\n[[hosts]]\ncount = 3\n', lambda file: find(str(file)).read()),
    "key": (f"{'ab' * 32}\n", lambda file: load_key(file).public),
    "token": ("gary1-first\nsecond\n", lambda file: _token(None, file)),
}
SAVED: dict[str, Callable[[str], bytes]] = {
    "with a BOM": lambda text: text.encode("utf-8-sig"),
    "by Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "by PowerShell": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "as UTF-32": lambda text: text.encode("utf-32"),
    "with carriage returns": lambda text: text.replace("\n", "\r").encode(),
    "joined with cat": lambda text: b"".join(line.encode("utf-8-sig") for line in text.splitlines(keepends=True)),
}
REFUSALS = (ComposeErrors, ConfigError, ScenarioError, UnusableKey, BadInput)


def _read(kind: str, data: bytes, directory: Path) -> object:
    file = directory / "saved.toml"
    file.write_bytes(data)
    file.chmod(0o600)
    return READERS[kind][1](file)


@pytest.mark.parametrize("kind", READERS)
def test_a_file_means_the_same_however_it_was_saved(kind: str, tmp_path: Path) -> None:
    text = READERS[kind][0]
    clean = _read(kind, text.encode(), tmp_path)
    assert {way: _read(kind, save(text), tmp_path) for way, save in SAVED.items()} == dict.fromkeys(SAVED, clean)


@pytest.mark.parametrize("kind", READERS)
def test_a_file_that_is_not_text_is_refused_with_the_cause(kind: str, tmp_path: Path) -> None:
    text = READERS[kind][0].encode()
    for data, cause in (
        (text + "# é".encode("cp1252"), "is not UTF-8 text"),
        (text + "A=1\r\n".encode("utf-16-le"), "partly UTF-16"),
        (text + b"\n" * (1 << 20), "is larger than"),
    ):
        with pytest.raises(REFUSALS, match=cause):
            _read(kind, data, tmp_path)


@pytest.mark.parametrize("kind", ["compose", "scenario", "token"])
@pytest.mark.parametrize("data", [b"", codecs.BOM_UTF8, codecs.BOM_UTF16_LE, b" \r\n"])
def test_an_empty_file_is_refused_where_content_is_required(kind: str, data: bytes, tmp_path: Path) -> None:
    with pytest.raises(REFUSALS, match="is empty"):
        _read(kind, data, tmp_path)


def test_a_token_may_be_piped_as_powershell_saved_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(SAVED["by PowerShell"]("token\n"))))
    assert _token(None, Path("-")) == "token"


@pytest.mark.parametrize(
    ("kind", "line", "cause"),
    [
        ("settings", 'name =\xa0"one"', "no-break space"),
        ("settings", "name = \u201cone\u201d", "typographic quotation mark"),
        ("settings", '\u200bname = "one"', "invisible character"),
        ("settings", "```toml", "Markdown code fence"),
        ("settings", "name: one", "Write key = value"),
        ("settings", "name = one", "Put strings in quotes"),
        ("settings", "[labels]\nvouch = false", r"move it before \[labels\]"),
        ("settings", f"a = {'[' * 5000}", "nested too deeply"),
        ("scenario", "for = 30s", ":1: .* Put strings in quotes"),
        ("scenario", "# nothing but a comment", "is empty"),
        ("env_file", "set A=1", "Windows shell"),
        ("env_file", "```", "Markdown code fence"),
        ("env_file", "A\u200b=1", "invisible character"),
        ("key", "abc", "without the old key's permissions"),
    ],
    ids=lambda value: value[:30],
)
def test_a_typing_or_pasting_mistake_is_named_in_the_error(kind: str, line: str, cause: str, tmp_path: Path) -> None:
    with pytest.raises(REFUSALS, match=cause):
        _read(kind, f"{line}\n".encode(), tmp_path)


@given(st.sampled_from([b"", codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF32_BE]), st.binary())
def test_any_bytes_are_toml_or_an_error_with_a_line(mark: bytes, data: bytes) -> None:
    line = 1
    try:
        parse_toml(decoded(mark + data))
    except TextFileError as error:
        line = error.line
    assert line >= 1
