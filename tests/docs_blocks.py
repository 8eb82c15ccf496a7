"""Read and replace the generated parts of a page, which stand between ``<!-- NAME -->`` and ``<!-- /NAME -->``."""


def block(text: str, name: str) -> str:
    """Return the part of ``text`` between the markers of ``name``."""
    begin, end = f"<!-- {name} -->\n", f"<!-- /{name} -->"
    return text.partition(begin)[2].partition(end)[0]


def with_block(text: str, name: str, content: str) -> str:
    """Return ``text`` with ``content`` between the markers of ``name``."""
    begin, end = f"<!-- {name} -->\n", f"<!-- /{name} -->"
    before, found, rest = text.partition(begin)
    _, closed, after = rest.partition(end)
    if not (found and closed):
        raise ValueError(f"cannot find the markers of {name!r}")
    return before + begin + content + end + after
