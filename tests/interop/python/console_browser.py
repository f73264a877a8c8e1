"""Uses the web console in headless Chromium, as an operator would. `console.rs` prepares the gateway.

The environment has CONSOLE (its address), ADMIN_TOKEN and READER_TOKEN. With SCREENSHOTS set to a directory,
every page is saved there in light and dark.
"""

import os
import shutil
import unittest

from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import WebDriverWait

CONSOLE = os.environ["CONSOLE"]
MARKUP = "<script>document.title='run'</script><img src=x onerror=alert(1)><b>bold</b>"
PATIENCE = 60


class Console(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        for flag in ["headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking",
                     "disable-component-update", "disable-sync", "disable-dev-shm-usage", "window-size=1360,900",
                     "host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]:
            options.add_argument("--" + flag)
        if os.geteuid() == 0:
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        cls.browser = webdriver.Chrome(service=Service(shutil.which("chromedriver")), options=options)
        cls.addClassCleanup(cls.browser.quit)

    def setUp(self):
        self.browser.execute_cdp_cmd("Network.clearBrowserCookies", {})

    def tearDown(self):
        # A violation of the content security policy or a script error would be logged.
        logged = [entry["message"] for entry in self.browser.get_log("browser") if entry["source"] != "network"]
        self.assertEqual([line for line in logged if "[DOM]" not in line], [])

    def find(self, selector):
        return self.browser.find_element(By.CSS_SELECTOR, selector)

    def text(self, selector="main"):
        return self.find(selector).text

    def until(self, script):
        WebDriverWait(self.browser, PATIENCE, 0.05).until(lambda browser: browser.execute_script("return " + script))

    def navigate(self, act):
        self.browser.execute_script("window.previous = true")
        act()
        self.until("!window.previous && document.readyState == 'complete'")

    def press(self, label, row=None):
        """Activates a link or button with the keyboard."""
        within = f"//tr[contains(., '{row}')]" if row else "//body"
        target = self.browser.find_element(By.XPATH, f"{within}//*[self::a or self::button][contains(., '{label}')]")
        self.navigate(lambda: target.send_keys(Keys.ENTER))

    def enter(self, field, text):
        self.navigate(lambda: self.find(f"input[name={field}]").send_keys(text, Keys.ENTER))

    def open(self, page):
        self.browser.get(CONSOLE + page)

    def log_in(self, token="ADMIN_TOKEN"):
        self.open("")
        self.enter("token", os.environ[token])

    def test_a_wrong_token_is_refused_and_a_login_continues_to_the_requested_page(self):
        self.open("devices?name=STUCK")
        self.enter("token", "wrong")
        self.assertEqual(self.text("[role=alert]"), "This token is not valid.")
        self.enter("token", os.environ["ADMIN_TOKEN"])
        self.assertEqual(self.text("tbody td"), "STUCK")
        self.assertEqual(self.browser.execute_script("return document.cookie"), "")
        self.press("Log out")
        self.open("devices")
        self.assertEqual(self.browser.title, "Log in · mqe-gateway")

    def test_a_link_logs_in_and_the_overview_stays_current(self):
        self.open("login#token=" + os.environ["ADMIN_TOKEN"])
        self.until("document.getElementById('path')")
        self.assertNotIn("token", self.browser.current_url)
        self.browser.execute_script("document.getElementById('path').dataset.old = 'yes'")
        self.until("!document.getElementById('path').dataset.old && document.querySelectorAll('#charts svg').length == 3")

    def test_a_stuck_device_is_found_and_resumed(self):
        self.log_in()
        self.press("Devices")
        self.press("Waiting")
        self.assertEqual(self.text("tbody td"), "STUCK")
        self.press("STUCK")
        self.assertIn("it is paused", self.text("#why"))
        self.press("Resume")
        self.assertEqual(self.text("#state"), "offline")

    def test_devices_are_paged_enrolled_revoked_and_purged(self):
        self.log_in()
        self.open("devices?name=MANY")
        self.assertEqual(len(self.browser.find_elements(By.CSS_SELECTOR, "tbody tr")), 50)
        self.press("Next page")
        self.assertEqual(self.text("tbody td"), "MANY50")
        self.enter("device", "SHOP-0001")
        self.press("Confirm")
        print("token", self.text("#token"))
        self.navigate(self.browser.refresh)
        self.assertEqual(self.browser.find_elements(By.ID, "token"), [])

        self.open("device?name=SHOP_0001")
        self.assertEqual(self.text("h1"), "SHOP-0001")
        self.press("Pause")
        self.press("Resume")

        self.open("device?name=DOOMED")
        self.press("Purge")
        self.assertIn("Messages to delete: 1;", self.text("#preview"))
        self.press("Cancel")
        self.assertNotIn("No messages are waiting", self.text())
        for action in ["Purge", "Revoke"]:
            self.press(action)
            self.press("Confirm")
        self.assertIn("No messages are waiting", self.text())
        self.assertIn("revoked", self.text("#state"))

    def test_a_dead_letter_is_re_driven_after_a_dry_run(self):
        self.log_in()
        self.press("Dead letters")
        self.assertIn("MQRC_Q_FULL", self.text("tbody"))
        self.press("Re-drive", row="DEV.QUEUE.2")
        self.assertIn("1 for DEV.QUEUE.2", self.text("#preview"))
        self.press("Confirm")
        self.assertIn("1 put, 0 discarded, 1 left", self.text("[role=status]"))
        self.assertNotIn("DEV.QUEUE.2", self.text("tbody"))

    def test_group_members_are_added_and_removed(self):
        self.log_in()
        self.press("Groups")
        self.find("input[name=group]").send_keys("pilot")
        self.enter("devices", "MANY10, MANY11")
        self.assertEqual(self.text("[role=status]"), "2 devices added to the new group pilot")
        self.press("Remove", row="MANY10")
        self.press("Confirm")
        self.open("device?name=MANY11")
        self.press("pilot")
        self.assertEqual(self.text("tbody td"), "MANY11")
        self.open("group?name=all")
        self.press("Next page")
        self.assertIn("STUCK", self.text("tbody"))

    def test_delivery_is_followed_and_cancelled(self):
        self.log_in()
        self.press("Deliveries")
        self.press("OFFERS%/sale")
        self.assertIn("0 of 2 delivered", self.text("#progress"))
        self.assertIn(MARKUP, self.text("#progress"))
        self.assertIn("MANY21 waiting", self.text("#devices"))
        self.press("Cancel message")
        self.assertIn("would be cancelled", self.text("#preview"))
        self.press("Confirm")
        self.assertIn("2 of the 2 copies", self.text("[role=status]"))
        self.press("2")
        self.assertIn("MANY21 cancelled", self.text("#devices"))

    def test_parked_messages_are_read_and_released(self):
        self.log_in()
        self.press("Parked")
        self.press("UNKNOWN")
        self.navigate(lambda: self.find("tbody a").click())
        self.assertEqual(self.text("#text"), "parked")
        self.press("UNKNOWN")
        self.press("Release")
        self.assertIn("Messages affected: 1 ", self.text("#preview"))
        self.press("Confirm")
        self.assertIn("No parked messages", self.text())

    def test_queues_channels_and_sources_are_stopped_and_started(self):
        self.log_in()
        for page, row, stopped in [("queues", "DEV.QUEUE.3", "disabled"), ("channels", "SPARE", "stopped"),
                                   ("sources", "local", "stopped")]:
            self.open(page)
            self.press("Stop", row)
            self.press("Confirm")
            state = lambda: self.browser.find_element(By.XPATH, f"//tr[contains(., '{row}')]").text
            WebDriverWait(self.browser, PATIENCE).until(lambda _: stopped in state() or self.open(page))
            self.press("Start", row)
            WebDriverWait(self.browser, PATIENCE).until(lambda _: stopped not in state() or self.open(page))

    def test_routes_and_traces(self):
        self.log_in()
        self.press("Route tester")
        self.find("[name=data]").send_keys("</textarea>" + MARKUP)
        self.enter("queue", "ORDERS%MARKUP")
        self.assertIn("MARKUP", self.text("#ends"))
        self.assertEqual(self.find("[name=data]").get_property("value"), "</textarea>" + MARKUP)
        self.press("Trace")
        self.enter("id", "MARKUP")
        self.assertIn("stored", self.text("tbody"))

    def test_a_read_only_operator_cannot_act(self):
        self.log_in("READER_TOKEN")
        for page in ["devices", "device?name=MARKUP", "groups", "dead-letters", "parked", "queues", "channels", "sources"]:
            self.open(page)
            self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "form[action=act], [role=alert]"), [], page)
        # The logout form has a valid CSRF token, so only the role stands in the way.
        self.navigate(lambda: self.browser.execute_script("""
            const form = document.querySelector('form.account');
            form.setAttribute('action', 'act');
            for (const [name, value] of [['do', 'purge-device'], ['device', 'MARKUP'], ['confirmed', 'yes']]) {
                form.append(Object.assign(document.createElement('input'), {name, value}));
            }
            form.submit();"""))
        self.assertIn("this token is read-only", self.text("[role=alert]"))
        self.open("message?device=MARKUP&id=1-1")
        self.assertIn("this token is read-only", self.text("[role=alert]"))

    def test_markup_stays_text(self):
        self.log_in()
        for page, link in [("device?name=MARKUP", "tbody a"), ("dead-letters", "tbody tr:last-child a")]:
            self.open(page)
            self.navigate(lambda: self.find(link).click())
            self.assertEqual(self.text("#text"), MARKUP)
            self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "main script, main img, main b"), [])
        for page, field in [("devices", "name"), ("trace", "id"), ("route", "queue")]:
            self.open(page)
            self.enter(field, '">' + MARKUP)
            self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "main script, main img, main b"), [])

    def test_every_page_has_both_themes_and_loads_only_its_own_files(self):
        self.log_in()
        for page in ["", "devices", "device?name=MARKUP", "dead-letters", "parked", "queues", "channels", "sources",
                     "groups", "group?name=all", "deliveries", "trace", "route", "login", "nothing"]:
            self.open(page)
            backgrounds = set()
            for theme in ["dark", "light"]:
                features = [{"name": "prefers-color-scheme", "value": theme}]
                self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
                backgrounds.add(self.find("body").value_of_css_property("background-color"))
                if "SCREENSHOTS" in os.environ:
                    self.browser.save_screenshot(f"{os.environ['SCREENSHOTS']}/{page.split('?')[0]}-{theme}.png")
            self.assertEqual(len(backgrounds), 2, page)
            loaded = self.browser.execute_script("return performance.getEntriesByType('resource').map(r => r.name)")
            self.assertEqual([address for address in loaded if not address.startswith(CONSOLE)], [])


if __name__ == "__main__":
    unittest.main()
