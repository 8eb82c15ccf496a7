"""A headless Chromium for the tests and screenshots of the dashboard."""

from __future__ import annotations

import base64
import contextlib
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.support.wait import WebDriverWait

from tests.engines.requirement import require_programs

PATIENCE_S = 60.0


class Browser:
    def __init__(self, driver: webdriver.Chrome) -> None:
        self.driver = driver

    def text(self, selector: str = "body") -> str:
        """Return the visible text of all elements that match."""
        script = "return [...document.querySelectorAll(arguments[0])].map(each => each.innerText ?? each.textContent)"
        return "\n".join(self.driver.execute_script(script, selector))

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        WebDriverWait(self.driver, PATIENCE_S, 0.05).until(lambda _: is_done())

    def wait_for(self, wanted: str, selector: str = "body") -> None:
        try:
            self.wait_until(lambda: wanted in self.text(selector))
        except Exception as error:
            error.add_note(f"no {wanted!r} in {selector} of: {self.text()}")
            raise

    def emulate(self, width: int, scheme: str = "light") -> None:
        metrics = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})

    def too_narrow(self) -> list[int]:
        """Return the widths of the window at which the page or one of its tables scrolls sideways."""
        script = "return [...document.querySelectorAll('html, .table')].some(it => it.scrollWidth > it.clientWidth)"
        found = []
        for width in (320, 360, 480, 600, 700, 769, 830, 900):
            self.emulate(width)
            found += [width] * self.driver.execute_script(script)
        self.emulate(1200)
        return found

    def save(self, path: Path, height_max: int) -> None:
        size = self.driver.execute_cdp_cmd("Page.getLayoutMetrics", {})["cssContentSize"]
        clip = {"x": 0, "y": 0, "width": size["width"], "height": min(height_max, size["height"]), "scale": 1}
        shot = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip, "captureBeyondViewport": True})
        path.write_bytes(base64.b64decode(shot["data"]))


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    require_programs("chromium", "chromedriver")
    options = webdriver.ChromeOptions()
    options.binary_location = str(shutil.which("chromium"))
    for flag in (
        "--headless",
        "--no-sandbox",
        "--no-proxy-server",
        "--disable-gpu",
        "--hide-scrollbars",
        "--disable-dev-shm-usage",
    ):
        options.add_argument(flag)
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    with webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver"))) as driver:
        yield Browser(driver)
