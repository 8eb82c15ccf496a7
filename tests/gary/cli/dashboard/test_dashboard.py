"""``gary dashboard`` in headless Chromium, on real agents with the process runtime."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from selenium.webdriver import ActionChains, Keys

from gary.cli.connection.client import Client
from gary.cli.demo.cluster import DemoCluster
from gary.cli.demo.engines import choose
from gary.protocol import operations as ops
from gary.spec import RuntimeName, Service, Spec, to_json
from tests.browser import chromium

pytestmark = pytest.mark.long

REPOSITORY = Path(__file__).parents[4]
MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>"
CANARY = "a-value-for-the-container-only"


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@contextlib.contextmanager
def gary(*words, **variables):
    with subprocess.Popen(
        [sys.executable, "-m", "gary", *words],
        cwd=REPOSITORY,
        env={**os.environ, **variables},
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_until(process, pattern):
    lines = []
    for line in process.stdout:
        if found := re.search(pattern, line):
            return found[0]
        lines.append(line)
    raise AssertionError(f"no {pattern!r} in {lines}")


def run_pasted(line, scratch):
    """Run a line in a shell in which a plain ``gary`` reaches no agent."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = {**os.environ, "PATH": path, "GARY_SOCKET": f"{scratch}/none.sock"}
    done = subprocess.run(["sh", "-c", line], env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (line, done.stderr)


def test_the_demo_shows_a_host_dying_and_the_page_continues_through_the_next_one(browser):
    with (
        tempfile.TemporaryDirectory(prefix="g-") as scratch,
        gary("demo", "--runtime", "process", "--dashboard", TMPDIR=scratch) as demo,
    ):
        url = read_until(demo, r"http://\S+")
        browser.driver.get(url)
        browser.wait_for("5 of 5", ".totals")
        browser.wait_for("through node-1")
        browser.driver.get(f"{url}#/what-if/node/node-1")
        browser.wait_for("demo/", "tbody th")  # The overview, which stays until this page has loaded, says "moves" too.
        assert "moves" in browser.text("td")
        predicted = sorted(name.removeprefix("demo/") for name in browser.text("tbody th").split())

        browser.driver.get(f"{url}#/app/demo")
        browser.wait_for("web with process id", ".console")
        demo.stdin.write("\n")
        demo.stdin.flush()
        browser.wait_for("through node-2")
        read_until(demo, "healthy again")
        for slot in predicted:
            browser.wait_for(f"{slot} was lost with node-1; healthy on node-")
        assert sorted(re.findall(r"(\S+) was lost", browser.text())) == predicted
        browser.driver.get(url)
        browser.wait_for("4 of 5", ".totals")
        assert browser.text("[aria-label=Hosts] tbody tr").split()[:3] == ["node-1", "✕", "dead"]

        browser.driver.get(f"{url}#/app/demo")
        browser.wait_for("stop demo", ".command code")
        offered = browser.text(".command code").splitlines()
        assert [line.split()[5] for line in offered if "rebalance" not in line] == ["logs", "scale", "restart", "stop"]
        for line in offered:
            run_pasted(line.removesuffix(" -f"), scratch)
        browser.wait_for("○ stopped", "main > p")
        browser.wait_until(lambda: "scale" not in browser.text(".command code"))
        run_pasted(next(line for line in browser.text(".command code").splitlines() if "start" in line), scratch)
        browser.wait_for("5 of 5", "[aria-label='Services of demo']")

        demo.communicate("\n", timeout=60)
        assert (demo.returncode, list(Path(scratch).iterdir())) == (0, [])
        browser.wait_for("Stale: 'gary dashboard' does not answer", "[role=alert]")
        assert "✓" not in browser.text("main")


class Single:
    """One agent with the application ``shop``, and its dashboard."""

    def __init__(self, agent, url):
        self.agent, self.url = agent, url

    def get(self, path, **headers):
        with contextlib.closing(http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=30)) as connection:
            connection.request(headers.pop("method", "GET"), path, headers=headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read().decode()


@pytest.fixture(scope="module")
def single():
    cluster = DemoCluster(choose("process", "")[0], 1)
    try:
        cluster.wait_until_up()
        (agent,) = cluster.agents
        web = Service(
            "web",
            runtime=RuntimeName.PROCESS,
            command=("sh", "-c", r'printf "%s \033[31m\n" "$MARKUP"; exec sleep 1000'),
            environment=(("MARKUP", MARKUP), ("TOKEN", f"{CANARY}-1")),
            service_labels=(("note", MARKUP),),
        )
        for number in "12":
            spec = to_json(Spec("shop", (web,)))
            agent.client.call(
                ops.DEPLOY, spec=json.loads(json.dumps(spec).replace(f"{CANARY}-1", f"{CANARY}-{number}"))
            )
        socket = str(agent.client.socket_path)
        with gary("--socket", socket, "dashboard", "--json", GARY_OPERATOR_KEY=str(agent.key_file)) as dashboard:
            yield Single(agent, json.loads(read_until(dashboard, r"\{.*"))["url"])
    finally:
        cluster.close()


def test_only_a_request_with_the_token_from_the_page_itself_is_answered(single):
    path, port = urlsplit(single.url).path, urlsplit(single.url).port
    status, headers, _ = single.get(path, Host="localhost:1234", Origin="http://localhost:1234")
    assert (status, headers["Content-Security-Policy"].split(";")[0]) == (200, "default-src 'none'")
    refused = [
        single.get("/view/"),
        single.get(f"{path[:-2]}/view/"),
        single.get(f"{path}view/", Host=f"rebound.example:{port}"),
        single.get(f"{path}view/", Origin="http://other.example"),
        single.get(f"{path}view/", Origin="null"),
        single.get(f"{path}../server.py"),
        single.get(f"{path}view/", method="POST"),
    ]
    assert [status for status, _, _ in refused] == [403] * 5 + [404, 501]


def test_logs_and_labels_stay_text_and_no_environment_value_reaches_the_browser(single, browser):
    browser.driver.get("about:blank")  # The page of an earlier test may still poll its stopped server.
    browser.driver.get_log("browser")
    for page, last in (
        ("", "What if?"),
        ("what-if", "node-1"),
        ("what-if/node/node-1", "stays down"),
        ("app/shop", "note="),
    ):
        browser.driver.get(f"{single.url}#/{page}")
        browser.wait_for(last, "tbody")
        assert CANARY not in single.get(f"{urlsplit(single.url).path}view/{page}")[2]
    browser.wait_for(MARKUP + r" \x1b[31m", ".console")
    browser.wait_for(f"note={MARKUP}", "td")
    browser.wait_for("TOKEN", "[aria-label=History]")
    assert CANARY not in browser.driver.page_source
    assert browser.driver.find_elements("css selector", "main img, main script") == []
    assert browser.driver.get_log("browser") == []


def test_the_keyboard_reaches_an_application_and_copies_a_command_that_works(single, browser):
    def tab_to(label):
        for _ in range(40):
            ActionChains(browser.driver).send_keys(Keys.TAB).perform()
            if label in (name := browser.driver.switch_to.active_element.accessible_name):
                return name
        raise AssertionError(f"Tab does not reach {label!r}")

    browser.driver.get(single.url)
    browser.wait_for("shop", "tbody")
    tab_to("shop")
    ActionChains(browser.driver).send_keys(Keys.ENTER).perform()
    browser.wait_for("succeeded", "[aria-label=History]")
    browser.wait_for("web/1", ".console")
    name = tab_to("scale shop")
    browser.driver.execute_cdp_cmd(
        "Browser.grantPermissions", {"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]}
    )
    ActionChains(browser.driver).send_keys(Keys.ENTER).perform()
    browser.wait_for("Copied", "[role=status]")
    command = browser.driver.execute_script("return navigator.clipboard.readText()").replace("web=1", "web=2")
    with gary(*command.split()[1:], "--detach", GARY_OPERATOR_KEY=str(single.agent.key_file)) as scale:
        assert scale.wait(60) == 0
    started = time.monotonic()
    browser.wait_for("web/2", "[aria-label=Replicas]")
    print(f"the page showed the change after {time.monotonic() - started:.1f} s")
    assert browser.driver.switch_to.active_element.accessible_name == name.replace("=1", "=2"), "the focus stays"

    assert browser.too_narrow() == []


def test_the_focus_stays_on_its_application_when_others_come_before_it(single, browser):
    def deploy(name, script):
        web = Service("web", runtime=RuntimeName.PROCESS, command=("sh", "-c", script))
        single.agent.client.call(ops.DEPLOY, spec=to_json(Spec(name, (web,))))

    def focus(name):
        browser.wait_for(name, "[aria-label=Applications]")
        browser.driver.execute_script("document.querySelector(arguments[0]).focus()", f"a[href='#/app/{name}']")

    def focused_text():
        """One request, because the page may replace the element between two."""
        return browser.driver.execute_script("return document.activeElement.innerText")

    browser.driver.get(single.url)
    focus("shop")
    deploy("blog", "exec sleep 1000")
    browser.wait_until(lambda: browser.text("[aria-label=Applications] tbody th").split() == ["blog", "shop"])
    assert focused_text() == "shop"
    deploy("wiki", "exec sleep 1000")
    browser.wait_until(lambda: browser.text("[aria-label=Applications] tbody th").split() == ["blog", "shop", "wiki"])
    focus("wiki")
    deploy("wiki", "exit 1")
    browser.wait_until(lambda: browser.text("[aria-label=Applications] tbody th").split()[0] == "wiki")
    assert focused_text() == "wiki"
    for name in ("blog", "wiki"):
        single.agent.client.call(ops.REMOVE, app=name)
    browser.wait_until(lambda: focused_text() == "Applications")


@pytest.mark.soak
def test_the_logs_follow_their_end_unless_the_user_scrolls_up(single, browser):
    script = "n=0; while true; do n=$((n+1)); echo line $n of a replica that has much to say; sleep 0.1; done"
    chatty = Service("web", runtime=RuntimeName.PROCESS, command=("sh", "-c", script), replicas=6)
    single.agent.client.call(ops.DEPLOY, spec=to_json(Spec("chat", (chatty,))))
    browser.driver.get(f"{single.url}#/app/chat")
    logs = "div[aria-label=Logs]"

    def newest(slot="web/1"):
        return max(map(int, re.findall(rf"{slot} line (\d+)", browser.text(logs))), default=0)

    browser.wait_until(lambda: min(newest(), newest("web/6")) > 60)
    browser.emulate(360)
    seen = newest()
    browser.wait_until(lambda: newest() > seen + 20)
    browser.emulate(1200)
    browser.driver.execute_script("document.querySelector(arguments[0]).scrollTop = 0", logs)
    browser.wait_for("line", f"{logs}[data-paused]")
    single.agent.client.call(ops.REMOVE, app="chat")


def test_data_is_marked_stale_while_the_agent_is_down_and_its_events_survive(single, browser):
    agent: Client = single.agent.client
    browser.driver.get(f"{single.url}#/app/shop")
    browser.wait_for("healthy", "[aria-label=Events]")
    before = list(agent.stream(ops.EVENTS, app="shop"))
    single.agent.process.send_signal(signal.SIGTERM)
    single.agent.process.wait(30)
    browser.wait_for("Stale: this page has data from", "[role=alert]")
    assert "web/1" in browser.text("[aria-label=Replicas]")
    with single.agent.log.open("ab") as log:
        single.agent.process = subprocess.Popen(single.agent.process.args, stdout=log, stderr=log)
    browser.wait_until(lambda: not browser.text("[role=alert]"))
    assert list(agent.stream(ops.EVENTS, app="shop"))[: len(before) - 1] == before[:-1]
    browser.wait_for("the state of web was unknown for", ".outages")
