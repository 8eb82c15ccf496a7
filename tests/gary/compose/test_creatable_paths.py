"""Tests of which bind mount sources are created if they are missing, as Docker Compose does."""

from __future__ import annotations

from pathlib import Path

from gary.compose import Source, read


def test_only_paths_in_the_short_syntax_are_creatable() -> None:
    text = """
    services:
      web:
        image: nginx
        volumes: [/srv/a:/a, "/srv/b/:/b/:ro", ./c:/c, "./f:/f:ro", /d, {type: bind, source: /srv/e, target: /e}]
    """
    assert read([Source(Path("/shop/compose.yaml"), text)], {}.get).creatable_paths == ("/shop/f", "/srv/a", "/srv/b")
