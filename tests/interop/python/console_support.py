"""Uses the web console as a support desk would, with single sign-on. `support/story.rs` prepares the gateways."""

import os
import unittest

from console_driver import DESKTOP, ConsoleTest


class Support(ConsoleTest):
    def setUp(self) -> None:
        self.resize(DESKTOP)
        self.browser.execute_cdp_cmd("Network.clearBrowserCookies", {})

    def sign_in(self, name: str) -> None:
        self.press("Log in with single sign-on")
        self.find("[name=login]").send_keys(name)
        self.find("[name=password]").send_keys("any\n")
        self.until(lambda: self.count("aside, #error") and self.script("document.readyState == 'complete'"))

    def test_northern_desk_finds_the_broken_till(self) -> None:
        self.open("")
        self.inspect("login-sso")
        self.resize(DESKTOP)
        self.sign_in("nora")
        self.assertEqual(self.text(".account span"), "nora support for north")
        self.assertEqual(self.text("#cause-not-receiving p a"), "NORTH-777")
        self.assertIn("500 devices", self.text("#apart"))
        self.assertNotIn("SOUTH", self.browser.page_source)
        self.inspect("overview-support")

        self.open("")
        self.press("NORTH-777", "#attention")
        self.assertIn("not receiving", self.text("#state"))
        self.assertIn("The gateway closed the connection after an error", self.text("#history"))
        self.assertIn("malformed packet", self.text("#why"))
        self.assertIn("Over MQTT from 127.0.0.1", self.text("#history"))
        self.assertEqual(self.count("#messages a, #send, .menu"), 0)
        message = self.text("#messages tbody td")
        self.inspect("device-support")

        self.open("device?name=NORTH-123")
        self.assertIn("Paused by admin.token: refit <b>today</b>", self.text("#why"))
        self.inspect("device-paused")
        self.press("Resume", "#why")
        self.assertEqual(self.text("#result"), "Resumed NORTH-123.")

        for page, heading in [(f"message?device=NORTH-777&id={message}", "Not allowed"), ("device?name=SOUTH-001", "Not found"),
                              ("audit", "Not allowed"), ("server", "Not allowed"), ("queues", "Not allowed")]:
            self.open(page)
            self.assertEqual(self.text("h1"), heading, page)
            self.assertNotIn("a-secret", self.browser.page_source)
        for link in self.script("[...document.querySelectorAll('aside nav a:not(#help)')].map(link => link.getAttribute('href'))"):
            self.open(link)
            self.assertEqual(self.count("[role=alert]"), 0, link)
            self.assertNotIn("SOUTH", self.browser.page_source)

        self.resize(DESKTOP)
        self.press("Log out", "aside")
        self.until(lambda: self.count("[name=logout]"))
        self.find("[name=logout]").click()
        self.until(lambda: self.count("#sso"))
        self.press("Log in with single sign-on")
        self.assertEqual(self.count("[name=password]"), 1)

    def test_person_without_a_role_gets_nothing(self) -> None:
        self.open("devices")
        self.sign_in("zed")
        self.assertIn("zed is in no group that has a role", self.text("#error"))
        self.open("devices")
        self.assertEqual(self.count("aside"), 0)

    def test_administrator_reads_the_audit_trail_and_the_server(self) -> None:
        self.open("device?name=NORTH-888")
        self.sign_in("<img src=x>")
        self.enter("note", "<img src=y> ticket 7")
        self.assertIn("Paused by <img src=x>: <img src=y> ticket 7", self.text("#why"))
        self.press("Resume", "#why")
        self.press("Audit trail", "aside")
        self.inspect("audit")
        self.enter("search", "ticket 7")
        self.assertRegex(self.text("tbody tr"), "pause-device.*<img src=x>.*NORTH-888.*<img src=y> ticket 7")
        self.assertEqual(self.count("main img"), 0)
        for page in ["server", "overview"]:
            self.open(page)
            self.inspect(page + "-admin")

    def test_empty_gateway_shows_the_first_step(self) -> None:
        self.browser.get(os.environ["EMPTY_CONSOLE"])
        self.until(lambda: self.count("#first-step") and self.script("document.readyState == 'complete'"))
        self.inspect("overview-empty")
        self.press("Enrol a device")
        self.assertEqual(self.count("#enrol"), 1)


if __name__ == "__main__":
    unittest.main()
