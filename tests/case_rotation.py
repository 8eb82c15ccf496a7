"""A pytest plugin that runs every test function, but only some cases of one with parameters.

Each commit takes the cases that follow those of its parent.
"""

import subprocess
from collections import defaultdict

import pytest

ONE_IN = 8


@pytest.hookimpl(trylast=True)  # After -m has removed cases.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    commits = int(subprocess.check_output(["git", "rev-list", "--count", "HEAD"], cwd=config.rootpath))
    functions = defaultdict(list)
    for item in items:
        if not item.get_closest_marker("every_case"):
            functions[item.nodeid.partition("[")[0]].append(item)
    omitted = {
        item
        for cases in functions.values()
        for number, item in enumerate(cases)
        if (number - commits) % min(len(cases), ONE_IN)
    }
    config.hook.pytest_deselected(items=[item for item in items if item in omitted])
    items[:] = [item for item in items if item not in omitted]
