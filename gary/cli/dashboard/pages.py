"""Choose the page for a path, and say how current its data is."""

from __future__ import annotations

from collections.abc import Callable

from gary.cli.dashboard.application import application_page
from gary.cli.dashboard.elements import Node, link, note, plain, tag
from gary.cli.dashboard.feeds import Agents, Feeds
from gary.cli.dashboard.losses import loss_page, losses_page
from gary.cli.dashboard.overview import overview_page
from gary.cli.dashboard.page_data import PageData
from gary.cli.dashboard.timeline import PERIODS_S
from gary.cli.output.cells import local_time
from gary.cli.output.slot_labels import SlotLabels
from gary.model.errors import CommandError
from gary.text.printable import printable

_PERIODS = {f"last={period}": period for period in PERIODS_S}


def render(path: list[str], agents: Agents, feeds: Feeds, suggested: Callable[[str], str]) -> dict[str, object]:
    """Return the page's ``title`` and ``content``, the node that it comes ``from``, and why it is ``stale``."""
    data = PageData(agents, feeds)
    try:
        title, content = agents.read(lambda _: _page(path, data))
    except CommandError as error:
        title, content = "Cannot show this page", [note(error.message)]
    rename = SlotLabels(lambda: {"nodes": data.nodes}).rename

    def shown(text: str) -> str:
        return rename(printable(text.expandtabs()))

    return {
        "title": shown(title),
        "content": [plain(node, shown, suggested) for node in (tag("h1", title, tabindex=-1), *content) if node],
        "from": shown(next((node["name"] for node in data.nodes if "address" in node and node["self"]), "")),
        "stale": shown(_staleness(data)),
        "loading": any(each.value is None and not each.error for each in data.readings.values()),
    }


def _page(path: list[str], data: PageData) -> tuple[str, list[Node]]:
    match path:
        case []:
            return "Overview", overview_page(data)
        case ["app", name, *source, last] if len(source) <= 1 and last in _PERIODS:
            return name, application_page(data, name, "".join(source), _PERIODS[last])
        case ["app", name, *source] if len(source) <= 1:
            return name, application_page(data, name, "".join(source))
        case ["what-if"]:
            return "What if a host dies?", losses_page(data)
        case ["what-if", "node" | "zone" as kind, name]:
            return f"What if {'zone ' * (kind == 'zone')}{name} dies?", loss_page(data, kind, name)
    return "No such page", [note(link("Go to the overview"))]


def _staleness(data: PageData) -> str:
    stale = [reading for reading in data.readings.values() if reading.is_stale]
    if not stale:
        return data.readings["nodes"].error
    cause = next((reading.error for reading in stale if reading.error), "the answer is overdue")
    return f"Stale: this page has data from {local_time(min(reading.at_s for reading in stale))} ({cause})"
