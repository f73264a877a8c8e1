"""Uses the web console as an operator would. `console.rs` prepares the gateway, and checks the effects."""

import json
import os
import unittest
import urllib.request

from selenium.webdriver.common.action_chains import ActionChains

from console_driver import CONSOLE, IS_FULL, PHONE, ConsoleTest, full_run_only

MARKUP = "<script>document.title='run'</script><img src=x onerror=alert(1)><b>bold</b>"
PAGES = ["overview", "devices?name=many00", "device?name=OFF", "groups", "group?name=sale", "deliveries", "dead-letters",
         "parked", "parked-device?name=TYPO", "queues", "queue?name=DEV.QUEUE.1", "channels", "sources", "trace?id=MARKUP",
         "route?queue=ORDERS%25MARKUP&q_mgr=GATE1"]


def operate(action: str, device: str) -> None:
    """Changes a device as another operator would."""
    headers = {"Authorization": "Bearer " + os.environ["ADMIN_TOKEN"], "Content-Type": "application/json"}
    body = json.dumps({"do": action, "device": device}).encode()
    request = urllib.request.Request(CONSOLE.replace("console/", "v1/operate"), body, headers)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()


class Tasks(ConsoleTest):
    def test_links_survive_login(self) -> None:
        self.assertNotIn("token", self.browser.current_url)
        self.browser.get(f"data:text/html,<main><a href='{CONSOLE}device?name=OFF'>ticket</a>")
        self.press("ticket")
        self.until(lambda: self.text("h1") == "OFF")
        self.press("Log out", "aside")
        self.open("device?name=MARKUP#connection")
        self.enter("token", "wrong")
        self.assertEqual(self.text("[role=alert]"), "This token is not valid.")
        self.enter("token", os.environ["ADMIN_TOKEN"])
        self.assertEqual(self.browser.current_url, CONSOLE + "device?name=MARKUP#connection")
        self.assertEqual(self.script("document.cookie"), "")

    def test_stuck_device_gets_a_message(self) -> None:
        self.press("", "#apart")
        self.press("STUCK", "tbody")
        self.assertIn("It is paused. Paused by admin.token, at ", self.text("#why p"))
        self.fill("data", "from the console")
        self.enter("queue", "NOT VALID")
        self.assertEqual(self.find("[aria-invalid]:focus").get_property("value"), "NOT VALID")
        self.enter("queue", "ORDERS")
        self.assertIn("Queued the message for STUCK.", self.text("#result"))
        message = self.find("#messages tr:last-child a").get_dom_attribute("href")
        self.fill("data", "a draft")
        operate("resume-device", "STUCK")
        self.until(lambda: self.text("#history").count("Delivered") == 3 and "No messages are waiting" in self.text())
        self.assertEqual(self.count("#why"), 0)
        self.assertEqual(self.find("textarea:focus").get_property("value"), "a draft")
        self.open(message)
        self.assertIn("Delivered", self.text("#history"))

    def test_double_click_sends_once(self) -> None:
        self.open("device?name=MANY077")
        self.fill("queue", "ORDERS")
        self.fill("data", "once")
        self.script("addEventListener('submit', event => sessionStorage.sent = +(sessionStorage.sent ?? 0) + !event.defaultPrevented)")
        self.navigate(lambda: self.script("[1, 2].forEach(() => arguments[0].form.requestSubmit())", self.find("[name=data]")))
        self.assertEqual(self.script("sessionStorage.sent"), "1")

    @full_run_only
    def test_back_skips_a_confirmation(self) -> None:
        self.open("device?name=MANY078")
        self.press("Issue a new token")
        self.confirm("Issue a new token")
        self.browser.back()
        self.until(lambda: "MANY078" in self.text("h1"))

    def test_only_obstacles_are_warnings(self) -> None:
        self.open("device?name=MARKUP")
        self.press("Pause")
        self.press("Resume", "#why")
        self.assertEqual((self.text("#result"), self.count("#why")), ("Resumed MARKUP.", 0))

    @full_run_only
    def test_counted_devices_are_paused(self) -> None:
        self.enter_search("till-")
        self.press("Pause", "#bulk")
        self.assertIn("Tick at least one row", self.text("#error-scope"))
        self.choose("scope", "all")
        self.press("Pause", "#bulk")
        operate("add-device", "TILL-LATE")
        self.assertEqual(self.confirm("Pause 500 devices"), "Paused 500 devices.")
        self.assertEqual(self.text("#total"), "1–50 of 501 devices")
        self.choose("state", "paused")
        self.press("Search")
        self.assertEqual(self.text("#total"), "1–50 of 500 devices")

    @full_run_only
    def test_list_is_paged_and_sorted(self) -> None:
        self.enter_search("many")
        for link, first in [("Next", "MANY050"), ("Next", "MANY100"), ("Previous", "MANY050"), ("Name", "MANY119")]:
            self.press(link)
            self.assertEqual(self.text("tbody a"), first)

    @full_run_only
    def test_ticked_rows_survive_and_failures_are_listed(self) -> None:
        self.enter_search("many02")
        for name in ["MANY022", "MANY023"]:
            self.find(f"#row-{name} input").click()
        self.refresh()
        self.assertEqual((self.count("tbody :checked"), self.count("#row-MANY023 :focus")), (2, 1))
        self.press("Add to a group")
        self.enter("group", "not valid")
        self.assertTrue(self.text("#error-group"))
        self.fill("group", "pilot")
        operate("remove-device", "MANY023")
        self.assertIn("1 device could not be changed. Added 1 device to the group. MANY023: ", self.confirm("Add 2 devices"))
        operate("add-device", "MANY023")
        self.open("group?name=pilot")
        self.enter("devices", "MANY010, M*Y011")
        self.find("#tick-all").click()
        self.press("Remove from a group")
        self.assertEqual(self.confirm("Remove 3 devices"), "Removed 3 devices from the group.")

    def test_device_is_enrolled(self) -> None:
        self.open("devices")
        self.enter("device", "A1 A2")
        self.assertEqual(self.find("[aria-invalid]").get_property("value"), "A1 A2")
        self.enter("device", "SHOP-0001")
        self.confirm("Enrol SHOP-0001")
        self.refresh()
        print("token", self.text("#token code"))
        self.find("#token button").click()
        self.until(lambda: self.text("#token button") == "Copied")
        self.open("device?name=SHOP_0001")
        self.assertEqual((self.text("h1"), self.count("#token")), ("SHOP-0001", 0))

    def test_destructive_actions_are_confirmed(self) -> None:
        self.open("device?name=DOOMED")
        self.press("Delete 1 message")
        self.press("Go back")
        for action in ["Delete 1 message", "Revoke access", "Remove"]:
            self.press(action)
            self.assertIn(action, self.text(".primary.danger"))
            self.assertIn("DOOMED.", self.confirm(action))
        self.assertEqual(self.count("#row-DOOMED"), 0)

    def test_dead_letters_are_cleared(self) -> None:
        self.press("Review dead letters")
        self.press("Retry", "#cause-2051")
        self.assertIn("1 letter would fail again", self.text("#forecast"))
        self.press("Retry 1 dead letter")
        self.until(lambda: "1 dead letter failed again" in self.text("#result.bad"))
        self.press("OFF", "#result")
        self.assertIn("The destination was disabled", self.text("#letters"))
        self.open("dead-letters")
        self.press("Retry", "#cause-2053")
        self.assertEqual(self.confirm("Retry"), "Retried 1 dead letter successfully.")
        self.open("dead-letters?reason=2085")
        self.find("tbody input").click()
        self.press("Redirect", "#bulk")
        self.enter("to_device", "not valid")
        self.assertTrue(self.text("#error-to_device"))
        self.fill("to_device", "MANY099")
        self.assertEqual(self.confirm("Redirect"), "Redirected 1 dead letter.")
        self.press("Discard 3 letters")
        self.assertEqual(self.confirm("Discard 3 dead letters"), "Discarded 3 dead letters.")
        self.press("Clear")
        self.enter("name", "of")
        self.assertEqual(self.text("#total"), "1 letter")

    @full_run_only
    def test_group_message_is_sent_and_cancelled(self) -> None:
        self.open("group?name=sale")
        self.enter("queue", "PRICES")
        self.press("Go back")
        self.press("Send")
        self.confirm("Send to 2 devices in sale")
        self.press("Follow it")
        self.until(lambda: "MANY021 waiting" in self.text("#devices"))
        self.press("Cancel message")
        self.assertIn("2 of the 2 copies", self.confirm("Cancel the message to PRICES%/sale"))

    def test_parked_messages_are_read_and_released(self) -> None:
        self.open("parked?name=unk")
        self.press("UNKNOWN")
        self.press("", "tbody")
        self.assertEqual(self.text("#text"), "parked")
        self.press("UNKNOWN")
        self.press("Enrol and release")
        self.fill("device", "UNKNOWN-1")
        self.assertIn("Enrolled UNKNOWN-1.", self.confirm("Enrol"))
        self.open("parked-device?name=MANY_055")
        self.enter("to", "MANY055")
        self.assertIn("Redirected 1 message", self.confirm("Redirect 1 message"))
        self.open("parked?name=stray")
        self.choose("scope", "all")
        self.press("Release")
        self.assertEqual(self.confirm("Release 1 message"), "Released the messages for STRAY.")

    def test_objects_are_stopped_and_started(self) -> None:
        for page, stop, start in [("queue?name=DEV.QUEUE.3", "Stop", "Start"), ("channels?name=spare", "Stop", "Start"),
                                  ("sources", "Pause", "Resume")]:
            self.open(page)
            self.press(stop)
            self.confirm(stop)
            self.until(lambda: start in self.text())
            self.press(start)
            self.assertTrue(self.text("#result"))

    def test_read_only_operator_has_no_controls(self) -> None:
        self.log_in("READER_TOKEN")
        for page in PAGES if IS_FULL else PAGES[::3]:
            self.open(page)
            self.assertEqual((self.count("h1"), self.count("main :is([method=post], [type=checkbox], .menu, [role=alert])")), (1, 0), page)

    def test_markup_stays_text(self) -> None:
        elements = "main :is(script, img)"
        for page, link in [("device?name=MARKUP", ""), ("dead-letters?device=OFF", "Open"), ("queue?name=DEV.QUEUE.1", ""),
                           ("deliveries", "OFFERS")]:
            self.open(page)
            self.press(link, "tbody")
            self.assertIn(MARKUP, self.text())
            self.assertEqual(self.count(elements), 0)
        for page, field in [("devices", "name"), ("devices", "device"), ("dead-letters", "id"), ("trace", "id"), ("route", "queue")]:
            self.open(page)
            self.enter(field, '"><img src=x>')
            self.assertEqual((self.count(elements), self.find(f"#field-{field}").get_property("value")), (0, '"><img src=x>'))
        self.fill("data", "</textarea><img src=x>")
        self.enter("queue", "ORDERS%MARKUP")
        self.assertIn("MARKUP", self.text("#ends"))
        self.assertEqual(self.count(elements), 0)

    @full_run_only
    def test_values_are_read_from_a_chart(self) -> None:
        self.until(lambda: self.count("#charts svg") == 3)
        ActionChains(self.browser, 0).move_to_element(self.find("#charts svg")).perform()
        self.assertRegex(self.text("output:not([hidden])"), r"UTC accepted: \d")

    def enter_search(self, text: str) -> None:
        self.open("devices")
        self.enter("name", text)


class Appearance(ConsoleTest):
    def test_pages(self) -> None:
        for page in [*PAGES, "nothing", "login"]:
            self.open(page)
            self.inspect(page.split("?")[0])

    def test_details_and_dialogs(self) -> None:
        for name, page, link, within in [
                ("message", "device?name=MARKUP", "", "tbody"), ("dead-letter", "dead-letters?device=OFF", "Open", "tbody"),
                ("queue-message", "queue?name=DEV.QUEUE.1", "", "tbody"), ("delivery", "deliveries", "OFFERS", "tbody"),
                ("confirm", "device?name=MARKUP", "Delete", "main"), ("job", "dead-letters", "Retry", "#cause-2051")]:
            self.open(page)
            self.press(link, within)
            self.inspect(name)
        job = self.browser.current_url
        self.confirm("Retry")
        self.browser.get(job)
        self.inspect("job-result")

    def test_menu_on_a_phone(self) -> None:
        self.resize(PHONE)
        self.assertFalse(self.find("#menu").is_displayed())
        self.find("aside > button").click()
        self.press("Queues", "#menu")


if __name__ == "__main__":
    unittest.main()
