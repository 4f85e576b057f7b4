"""The application in python/examples/research, in a browser and on a secured broker."""

import json
import os
import re
import sys
import unittest
from pathlib import Path
from urllib.parse import unquote

from axe_playwright_python.base import AXE_SCRIPT
from brokers import TIMEOUT_S, Broker, Process, free_address
from inspection import SERIOUS_VIOLATIONS, picture_path
from playwright.sync_api import Locator, expect, sync_playwright

HERE = Path(__file__).resolve().parent
PACKAGE = HERE.parents[1] / "python/src"
EXAMPLE = HERE.parents[1] / "python/examples/research"
sys.path.insert(0, str(PACKAGE))

from danube_tasks import SyncClient  # noqa: E402

SUBJECT = "<img src=x> & the Inn"
THREE_WORDS = re.compile(r"^\s*(\S+\s+){2}\S+\s*$")
WAIT_MS = 1000 * TIMEOUT_S


class Research(unittest.TestCase):
    def setUp(self) -> None:
        address = free_address()
        self.origin = f"http://{address}"
        self.broker = self.enterContext(Broker(secured=True, config={"http": {"allowed_origins": [self.origin]}}))
        for queue in ("research", "search"):
            self.broker.ctl("topics", "create", queue, "--intent", "task_queue")
        # The first step must keep its lease while the broker restarts.
        self.set_lease(60_000)
        token = self.broker.grant("app", "Lookup,Produce,Consume")
        self.environment = {
            "PYTHONPATH": os.pathsep.join(map(str, (PACKAGE, EXAMPLE, HERE))),
            "PYTHONDONTWRITEBYTECODE": "1",
            "DANUBE_SERVICE_ADDR": self.broker.url,
            "DANUBE_HTTP_ADDR": self.broker.http_url,
            "DANUBE_CA": str(self.broker.ca),
            "DANUBE_TOKEN": token,
        }
        self.client = self.enterContext(SyncClient(self.broker.url, token=self.broker.admin_token(), ca=self.broker.ca))
        self.worker = self.enterContext(Process())
        self.start_worker()
        server = self.enterContext(Process())
        server.spawn([sys.executable, EXAMPLE / "server.py", address], self.environment)

        playwright = self.enterContext(sync_playwright())
        browser = playwright.chromium.launch(executable_path=os.environ["DANUBE_CHROMIUM"], args=["--no-sandbox"])
        self.addCleanup(browser.close)
        # The broker has made its own certificate authority.
        self.page = browser.new_page(viewport={"width": 900, "height": 800}, ignore_https_errors=True)
        self.page.set_default_timeout(WAIT_MS)
        errors: list[str] = []
        self.page.on("pageerror", lambda error: errors.append(str(error)))
        self.addCleanup(self.assertEqual, errors, [])
        server.wait_until(lambda: self.origin in server.output())

    def start_worker(self) -> None:
        self.worker.spawn([sys.executable, "-m", "danube_tasks", "worker", "gated_research"], self.environment)

    def let_model_finish(self, instruction: str) -> None:
        (self.worker.home / instruction).touch()

    def calls(self) -> list[str]:
        return (self.worker.home / "calls").read_text().split()

    def set_lease(self, ms: int) -> None:
        self.broker.ctl("topics", "set-failure-policy", "research", "-s", "workers", "--ack-timeout-ms", ms)

    def part(self, name: str) -> Locator:
        return self.page.locator(f"[data-part={name}]")

    def press(self, name: str) -> None:
        self.page.get_by_role("button", name=name).click()

    def expect_status(self, text: str) -> None:
        expect(self.page.get_by_role("status")).to_have_text(text, timeout=WAIT_MS)

    def start(self) -> str:
        """Starts research on a new page, and returns its task once the page follows it."""
        self.page.goto(self.origin)
        self.page.get_by_label("Subject").fill(SUBJECT)
        self.press("Start")
        self.expect_status("In progress")
        return unquote(self.page.url.partition("#")[2].partition("~")[0])

    def inspect(self, name: str) -> None:
        if path := picture_path(f"research-{name}"):
            self.page.screenshot(path=path, full_page=True)
        self.assertEqual(self.page.locator("main img").count(), 0)
        self.page.evaluate(AXE_SCRIPT)
        self.assertEqual(self.page.evaluate(SERIOUS_VIOLATIONS), [])

    def test_the_page_follows_its_task_through_crashes_and_can_decline_or_stop_it(self) -> None:
        self.survives_a_killed_broker_a_reload_and_a_killed_worker()
        self.writes_nothing_without_approval()
        self.stops()

    def survives_a_killed_broker_a_reload_and_a_killed_worker(self) -> None:
        task = self.start()
        expect(self.part("plan")).to_have_text(THREE_WORDS, timeout=WAIT_MS)
        self.broker.kill()
        self.expect_status("Reconnecting…")
        self.broker.start()
        self.let_model_finish("plan")
        self.page.get_by_role("button", name="Approve").wait_for()
        plan = next(entry.value for entry in self.client.steps(task) if entry.tag == "step")
        self.assertEqual(self.part("plan").text_content(), plan)

        self.page.reload()
        self.page.get_by_role("button", name="Approve").wait_for()
        self.assertEqual(self.part("plan").text_content(), plan)
        self.inspect("approval")

        # The delivery that is to be killed gets a short lease, so that its successor need not wait.
        self.worker.wait_until(lambda: self.client.get(task).questions)
        self.set_lease(2_000)
        self.press("Approve")
        expect(self.part("report")).to_have_text(THREE_WORDS, timeout=WAIT_MS)
        self.worker.kill()
        before = self.calls()
        self.set_lease(60_000)
        self.let_model_finish("report")
        self.start_worker()
        self.expect_status("Done")
        self.assertEqual(self.part("report").text_content(), self.client.result(task, timeout=TIMEOUT_S))
        self.assertEqual(self.part("report").text_content().count(SUBJECT), 3)
        # Only the step that was killed has run again.
        self.assertEqual([call for call in before if call != "report"], ["plan", "search", "search", "search"])
        self.assertEqual(self.calls(), [*before, "report"])
        self.inspect("done")

    def writes_nothing_without_approval(self) -> None:
        reports = self.calls().count("report")
        declined = self.start()
        forged = json.dumps({"run": f"{declined}~0", "approved": True})
        response = self.page.request.post(f"{self.origin}/answer", data=forged, headers={"Content-Type": "application/json"})
        self.assertEqual(response.status, 403)
        self.press("Decline")
        self.expect_status("Finished, with no report to show")
        unclear = self.client.submit("research", SUBJECT)
        self.worker.wait_until(lambda: self.client.get(unclear).questions)
        self.client.signal(unclear, self.client.get(unclear).questions[0].signal, "perhaps")
        self.assertEqual([self.client.result(task, timeout=TIMEOUT_S) for task in (declined, unclear)], [None, None])
        self.assertEqual(self.calls().count("report"), reports)

    def stops(self) -> None:
        (self.worker.home / "plan").unlink()
        task = self.start()
        expect(self.part("plan")).to_have_text(THREE_WORDS, timeout=WAIT_MS)
        self.press("Stop")
        self.expect_status("Stopped")
        self.assertEqual(self.client.get(task).state, "cancelled")
