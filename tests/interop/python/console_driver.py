"""Drives the web console in headless Chromium.

The environment has CONSOLE (its address), ADMIN_TOKEN, READER_TOKEN and AXE (the script of axe-core).
"""

import itertools
import os
import shutil
import unittest
from pathlib import Path
from typing import Any, Callable

from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.wait import WebDriverWait

CONSOLE = os.environ["CONSOLE"]
PATIENCE = 60
DESKTOP, PHONE = 1360, 390
VIEWS = [(PHONE, "dark"), (DESKTOP, "light"), (PHONE, "light"), (DESKTOP, "dark")]
IS_FULL = os.environ.get("MQE_TESTS") == "full" or "SCREENSHOTS" in os.environ
# A short run checks each page in only one view, and takes the views in turn.
NEXT_VIEW = itertools.cycle(VIEWS)
full_run_only = unittest.skipUnless(IS_FULL, "runs with MQE_TESTS=full")


class ConsoleTest(unittest.TestCase):
    browser: webdriver.Chrome
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium") or ""
        for flag in ["headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking",
                     "disable-component-update", "disable-sync", "disable-dev-shm-usage", "hide-scrollbars",
                     "window-size=1360,1000", "host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"]:
            options.add_argument("--" + flag)
        if os.geteuid() == 0:
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        cls.browser = webdriver.Chrome(service=Service(shutil.which("chromedriver") or ""), options=options)
        cls.browser.set_script_timeout(PATIENCE)
        cls.addClassCleanup(cls.browser.quit)

    def setUp(self) -> None:
        self.resize(DESKTOP)
        self.log_in("ADMIN_TOKEN")

    def tearDown(self) -> None:
        # A violation of the content security policy or a script error would be logged.
        logged = [entry["message"] for entry in self.browser.get_log("browser") if entry["source"] != "network"]
        self.assertEqual([line for line in logged if "[DOM]" not in line], [])

    def log_in(self, token: str) -> None:
        self.open("login#token=" + os.environ[token])
        self.until(lambda: self.script("!!document.getElementById('path') && document.readyState == 'complete'"))

    def script(self, expression: str, *arguments: object) -> Any:
        return self.browser.execute_script("return " + expression.strip(), *arguments)

    def find(self, selector: str) -> WebElement:
        return self.browser.find_element(By.CSS_SELECTOR, selector)

    def count(self, selector: str) -> int:
        return len(self.browser.find_elements(By.CSS_SELECTOR, selector))

    def text(self, selector: str = "main") -> str:
        return " ".join(self.script("document.querySelector(arguments[0])?.innerText ?? ''", selector).split())

    def until(self, condition: Callable[[], object]) -> None:
        WebDriverWait(self.browser, PATIENCE, 0.05).until(lambda _: condition())

    def open(self, page: str) -> None:
        self.browser.get(CONSOLE + page)

    def navigate(self, act: Callable[[], object]) -> None:
        self.script("window.previous = true")
        act()
        self.until(lambda: self.script("!window.previous && document.readyState == 'complete'"))

    def press(self, label: str, within: str = "main") -> None:
        """Activates a link or button with the keyboard, after opening the menu that holds it."""
        target = self.script("[...document.querySelectorAll(arguments[0])].find(e => e.textContent.includes(arguments[1]))",
                             f"{within} :is(a, button)", label)
        self.assertIsNotNone(target, f"{label} is not in: {self.text(within)}")
        if menu := self.script("arguments[0].closest('.menu:not([open])')?.firstChild", target):
            menu.send_keys(Keys.ENTER)
        self.navigate(lambda: target.send_keys(Keys.ENTER))

    def fill(self, field: str, text: str) -> None:
        self.find(f"main [name={field}]:not([type=hidden])").send_keys(Keys.CONTROL, "a", Keys.NULL, text)

    def enter(self, field: str, text: str) -> None:
        self.navigate(lambda: self.fill(field, text + Keys.ENTER))

    def choose(self, field: str, value: str) -> None:
        self.find(f"[name={field}] option[value='{value}']").click()

    def confirm(self, label: str) -> str:
        """Confirms an action, and returns its result. A job that was slow is closed."""
        self.press(label, ".dialog")
        self.until(lambda: self.count("#result, [role=alert]"))
        result = self.text("#result, [role=alert]")
        if self.count(".dialog #result"):
            self.press("Close")
        return result

    def refresh(self) -> None:
        """Updates a live page without waiting for its timer."""
        self.assertEqual(self.script("+main.dataset.refresh ? refresh(main) : ''"), "")

    def resize(self, width: int, height: int = 850) -> None:
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def inspect(self, name: str) -> None:
        """Checks the open page in each view, and saves pictures if SCREENSHOTS names a directory."""
        headings = "[...main.querySelectorAll('h1, h2, label')].map(heading => heading.firstChild.textContent.replace(/\\d+/, ''))"
        with self.subTest(name):
            before = self.script(headings)
            self.refresh()
            self.assertEqual(self.script(headings), before)
            self.assertNotRegex(self.text(), r"`|GMT|mqe-gateway [a-z-]+ -|\b1 (message|device|letter|dead letter)s\b")
            # A hidden page does not refresh, so it holds still while it is checked.
            self.script("Object.defineProperty(document, 'hidden', {value: true}).hidden")
            self.browser.execute_script(Path(os.environ["AXE"]).read_text())
            for width, theme in VIEWS if IS_FULL else [next(NEXT_VIEW)]:
                self.resize(width)
                features = [{"name": "prefers-color-scheme", "value": theme}]
                self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
                if "SCREENSHOTS" in os.environ:
                    self.save_picture(Path(os.environ["SCREENSHOTS"], f"{name}-{width}-{theme}.png"), width)
                self.assertEqual(self.script("""[...document.querySelectorAll('html, .table')]
                    .filter(part => part.scrollWidth > part.clientWidth).map(part => part.id)"""), [], f"overflow at {width}")
                self.assertEqual(self.script("""axe.run({preload: false, resultTypes: ['violations']})
                    .then(found => found.violations.map(rule => rule.id + ': ' + rule.nodes[0].html))"""), [], (width, theme))

    def save_picture(self, file: Path, width: int) -> None:
        self.resize(width, self.script("document.documentElement.scrollHeight"))
        file.write_bytes(self.browser.get_screenshot_as_png())
        self.resize(width)
