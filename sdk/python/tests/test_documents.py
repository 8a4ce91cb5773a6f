"""The example service, with a real node, PostgreSQL and browser."""

import json
import os
import subprocess
import threading
from shutil import which

import pytest
import urllib3

from sdk_support import SDK, Case, wait
from support.harness import DEADLINE_SECONDS, HOST, ROOT, Receiver, free_ports, wait_for
from support.postgres import Postgres
from support.programs import npm_project, require

EXAMPLE = ROOT / "examples/documents"
ADDRESS = "<img src=x> ann@example.org {{ task }}"
BROWSER = """
import { chromium } from "@playwright/test";

const [executablePath, url, text, shown, timeout] = process.argv.slice(1);
const browser = await chromium.launch({ executablePath });
const page = await browser.newPage();
page.setDefaultTimeout(Number(timeout));
await page.goto(url);
await page.locator("textarea").fill(text);
await page.locator("button").click();
for (const expected of [shown, "succeeded"]) {
  await page.getByText(expected, { exact: true }).waitFor();
  console.log(await page.locator("progress").getAttribute("value"), await page.locator("img").count());
}
await browser.close();
"""


@pytest.mark.requires("postgres")
class Documents(Case):
    def setUp(self):
        super().setUp()
        self.database = Postgres()
        self.addCleanup(self.database.remove)
        self.database.start()
        self.refusals = []
        self.may_finish = threading.Event()
        provider = self.enterContext(Receiver(self.embed))
        self.addCleanup(self.may_finish.set)
        [port] = free_ports(1)
        self.url = f"http://{HOST}:{port}"
        variables = {
            "PYTHONPATH": f"{SDK / 'src'}:{EXAMPLE}",
            "DATABASE_URL": f"postgresql+psycopg://postgres@{HOST}:{self.database.port}/postgres",
            "PROVIDER_URL": provider.url,
        }
        self.spawn("-Bm", "uvicorn", "service:api", f"--host={HOST}", f"--port={port}", "--no-access-log", **variables)
        self.spawn("-Bm", "campanile", "worker", "pipeline:app", "--sync", "--concurrency=4", **variables)
        wait_for("the worker", lambda: self.client.list_workers()["items"])
        wait_for("the service", self.is_serving)

    def is_serving(self):
        try:
            return self.request("GET", "/").status == 200
        except urllib3.exceptions.NewConnectionError:
            return False

    def embed(self, request):
        sentences = json.loads(request.body)
        if self.refusals:
            return self.refusals[0], b"", {"retry-after": "1"}
        if sentences == [ADDRESS]:
            wait(self.may_finish)
        return 200, json.dumps([[0.123456789] * 1536] * len(sentences)).encode(), {}

    def request(self, method, path, body=None):
        return urllib3.request(method, self.url + path, json=body, timeout=DEADLINE_SECONDS, retries=False)

    def upload(self, customer, text):
        path = f"/customers/{customer}/documents"
        return f"{path}/{self.request('POST', path, {'text': text}).json()['id']}"

    def everything_about(self, customer):
        runs = self.client.paginate(self.client.find_runs, run_label=f"customer={customer}")
        runs = [self.client.get_run(run["id"]) for run in runs]
        return json.dumps([runs, [self.client.list_steps(run["id"]) for run in runs if run.get("task") == "index"]])

    def test_two_customers_an_outage_and_an_erasure(self):
        self.refusals.append(503)
        documents = [self.upload("acme", "One. " * 16 + f"\n\n{ADDRESS}")]
        documents += [self.upload("globex", "bob@example.org") for _ in range(3)]

        def is_held():
            runs = self.client.list_runs("embed")["items"]
            return any(self.client.why(run["id"])["why"] == "breaker_open" for run in runs)

        wait_for("the open breaker", is_held)
        self.refusals.clear()
        halfway = {"progress": 0.5, "data": {"reading": ADDRESS}}
        wait_for("the progress", lambda: self.request("GET", documents[0]).json().items() >= halfway.items())
        self.may_finish.set()
        for document in documents:
            wait_for("the end", lambda path=document: self.request("GET", path).json()["state"] == "succeeded")
        sizes = self.database.query("SELECT json_array_length(vectors) FROM documents ORDER BY id")
        self.assertEqual(sizes, [(17,), (1,), (1,), (1,)])

        schedule = {"cron": "* * * * * *", "time_zone": "Asia/Tokyo"}
        self.assertEqual(self.request("PUT", "/customers/acme/digest", {**schedule, "cron": "never"}).status, 422)
        self.assertEqual(self.request("PUT", "/customers/acme/digest", schedule).status, 200)
        digests = wait_for("a digest", lambda: self.client.list_runs("digest")["items"])
        self.assertEqual(self.ended(digests[-1]["id"])["output"], "acme has 1 indexed documents")

        self.assertIn("ann@example.org", self.everything_about("acme"))
        self.assertEqual(self.request("DELETE", "/customers/acme").status, 200)
        self.assertNotIn("ann@example.org", self.everything_about("acme"))
        self.assertNotIn("indexed documents", self.everything_about("acme"))
        self.assertIn("bob@example.org", self.everything_about("globex"))
        self.assertEqual([self.request("GET", document).status for document in documents], [404, 200, 200, 200])

    def test_the_page_follows_a_run_and_shows_text_as_text(self):
        chromium = os.environ.get("CHROMIUM") or which("chromium-browser") or require("chromium")
        arguments = [chromium, self.url, f"Hello\n\n{ADDRESS}", f"reading: {ADDRESS}", str(DEADLINE_SECONDS * 1000)]
        command = ["node", "--input-type=module", "--eval", BROWSER, *arguments]
        with subprocess.Popen(command, cwd=npm_project("server/console"), stdout=subprocess.PIPE, text=True) as browser:
            self.assertEqual(browser.stdout.readline(), "0.5 0\n")
            self.may_finish.set()
            self.assertEqual(self.output(browser), "1 0\n")
        [vector] = self.request("POST", "/stand-in", ["Hello"]).json()
        self.assertEqual(len(vector), 1536)
