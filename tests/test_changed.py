"""``make changed`` runs the tests that an edit can affect, on a small project."""

import re
import shutil
from pathlib import Path

import pytest

from tests.sample_project import SampleProject

pytestmark = pytest.mark.long

FILES = {
    "pyproject.toml": "[tool.pytest.ini_options]\naddopts = '--import-mode=importlib'",
    "docs/page.md": "text",
    "shop/__init__.py": "",
    "shop/limits.py": "LIMIT = 10",
    "shop/orders.py": """
        from .limits import LIMIT
        class Order:
            def limit(self):
                return LIMIT
            def total(self):
                return 20
    """,
    "shop/values.py": """
        def for_fixture():
            return 30
        def for_cache():
            return 40
        def for_import():
            return 50
    """,
    "test_orders.py": """
        from shop.orders import Order
        def test_limit():
            assert Order().limit()
        def test_both():
            assert Order().limit() and Order().total() < 100
        def test_total():
            assert Order().total()
    """,
    "test_shared.py": """
        import functools, pytest
        from shop import values
        VALUE = values.for_import()
        @pytest.fixture(scope="session")
        def value():
            return values.for_fixture()
        @functools.cache
        def cached():
            return values.for_cache()
        def test_first(value):
            assert cached()
        def test_second(value):
            assert cached()
    """,
    "test_outside.py": """
        import pathlib, subprocess
        def test_docs():
            assert all(page.read_text() for page in pathlib.Path("docs").iterdir())
        def test_source():
            assert pathlib.Path("shop/values.py").read_text()
        def test_child():
            subprocess.run(["true"])
        def test_late():
            from shop.limits import LIMIT
    """,
}
ALL = "limit both total first second docs source child late"
PYTEST = ("pytest", "-p", "tests.changed.plugin", "--exitfirst", "-rA")


def run(project: SampleProject, *arguments: str, status: int = 0) -> list[str]:
    """Return the tests that passed, in their order, and then the one that failed."""
    done = project.run_module(*PYTEST, *arguments)
    assert done.returncode == status, done.stdout
    return re.findall(r"^(?:PASSED|FAILED) \S+::test_(\w+)", done.stdout, re.MULTILINE)


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    project = SampleProject(tmp_path_factory.mktemp("recorded"))
    project.create(FILES)
    assert set(run(project)) == set(ALL.split())
    return project.root


@pytest.fixture
def project(recorded: Path, tmp_path: Path) -> SampleProject:
    return SampleProject(shutil.copytree(recorded, tmp_path / "project"))


@pytest.mark.parametrize(
    ("file", "old", "new", "expected"),
    [
        pytest.param("shop/orders.py", "20", "21", "both total", id="a method"),
        pytest.param("shop/limits.py", "10", "11", "limit both total late", id="a constant"),
        pytest.param("shop/values.py", "30", "31", "first second source", id="under a shared fixture"),
        pytest.param("shop/values.py", "40", "41", "first second source", id="under a cache"),
        pytest.param("shop/values.py", "50", "51", "first second source", id="under an import"),
        pytest.param("docs/page.md", "text", "more", "docs", id="a page"),
        pytest.param("test_orders.py", "test_limit", "test_new", "new both total", id="a new test"),
        pytest.param("pyproject.toml", "'", '"', ALL, id="the configuration"),
    ],
)
def test_an_edit_selects_its_users(project: SampleProject, file: str, old: str, new: str, expected: str) -> None:
    project.edit(file, old, new)
    assert set(run(project)) == {"child", *expected.split()}


def test_a_new_file_selects_the_tests_that_list_its_folder(project: SampleProject) -> None:
    project.write("docs/new.md", "text")
    assert set(run(project)) == {"docs", "child"}


def test_a_deleted_file_selects_the_tests_that_read_files(project: SampleProject) -> None:
    (project.root / "docs/page.md").unlink()
    assert set(run(project)) == {"docs", "source", "child"}


def test_every_test_that_inspects_source_code_depends_on_it(project: SampleProject) -> None:
    project.write(
        "test_inspect.py",
        """
        import inspect, shop.orders
        def test_one(): inspect.getsource(shop.orders)
        def test_two(): inspect.getsource(shop.orders)
        """,
    )
    run(project)
    project.edit("shop/orders.py", "20", "21")
    assert {"one", "two"} <= set(run(project))


def test_a_short_test_runs_before_a_slow_one(project: SampleProject) -> None:
    project.edit("test_orders.py", "assert Order().limit() and", "import time; time.sleep(1); assert")
    run(project)
    project.edit("shop/orders.py", "20", "21")
    assert run(project, "test_orders.py") == ["total", "both"]


def test_a_deleted_module_fails_its_importers(project: SampleProject) -> None:
    (project.root / "shop/orders.py").unlink()
    assert "ERROR test_orders.py" in project.run_module(*PYTEST).stdout


def test_a_failed_test_runs_first_until_it_passes(project: SampleProject) -> None:
    project.edit("shop/orders.py", "20", "200")
    assert "assert (10 and 200 < 100)" in project.run_module(*PYTEST).stdout
    assert run(project, status=1) == ["both"]
    project.edit("shop/orders.py", "200", "21")
    assert run(project)[0] == "both"


def test_tests_that_were_filtered_out_run_the_next_time(project: SampleProject) -> None:
    project.edit("shop/orders.py", "20", "21")
    assert run(project, "-k", "total") == ["total"]
    assert set(run(project)) == {"both", "child"}


def test_a_killed_run_continues(project: SampleProject) -> None:
    project.write(
        "test_killed.py",
        """
        import os
        def test_one(): pass
        def test_two():
            if not os.path.exists("build/killed"):
                os.mkdir("build/killed")
                os._exit(9)
        def test_three(): pass
        """,
    )
    run(project, "test_killed.py", status=9)
    assert run(project, "test_killed.py") == ["two", "three"]


def test_a_parallel_run_gives_its_reasons_and_leaves_nothing_to_collect(project: SampleProject) -> None:
    project.edit("shop/orders.py", "20", "21")
    output = project.run_module(*PYTEST, "-p", "xdist.plugin", "--numprocesses", "2").stdout
    assert output.count("2  changed: shop/orders.py::Order.total") == 1
    assert "3 passed" in output
    again = project.run_module(*PYTEST)
    assert again.returncode == 0
    assert "collected 0 items" in again.stdout
