"""`erase`, and the task options that a service for many customers uses."""

import asyncio

from campanile import ApiError, App, AsyncClient, RunErasedError
from sdk_support import DROP, Case, guide_example
from support.harness import Receiver

ACME = {"customer": "acme"}


class Erasure(Case):
    def test_it_goes_through_all_pages_and_waits_for_live_runs(self):
        live = {"run": "r1", "reason": "live"}
        unsettled = {"run": "r2", "reason": "unsettled"}
        answers = [
            (200, {"erased": 2, "remaining": [live], "next_page_token": "next"}),
            (200, {"erased": 1, "remaining": [unsettled]}),
            DROP,
            (200, {"erased": 3, "remaining": [], "next_page_token": "next"}),
            (200, {"erased": 1, "remaining": [unsettled]}),
            (200, {"erased": 0, "remaining": [live]}),
        ]
        endpoint, requests = self.proxy(lambda path, body, forward: answers.pop(0))
        client = self.connect(endpoint)
        self.assertRaisesRegex(ValueError, "at least one run label", client.erase, {})
        self.assertEqual(client.erase(ACME), {"erased": 4, "remaining": [unsettled]})
        self.assertEqual([body.get("page_token") for _, body in requests], [None, "next", None, None, "next"])
        self.assertEqual(client.erase(ACME, timeout=0), {"erased": 0, "remaining": [live]})

    def test_only_one_customers_runs_lose_their_data(self):
        app = App(self.endpoint, queue="q", **self.options)
        self.enterContext(app.client)
        echo = app.task("echo")(lambda address: address)
        own = app.task("own", run_labels=ACME)(lambda address: address)
        app.sync()
        self.start(app.worker())
        runs = [echo.enqueue("ann", labels=ACME), own.enqueue("ann"), echo.enqueue("bob", labels={"customer": "b"})]
        self.assertEqual([run.result() for run in runs], ["ann", "ann", "bob"])
        runs.append(echo.enqueue("ann", labels=ACME, delay="1h"))

        async def erase():
            async with AsyncClient(self.endpoint, **self.options) as client:
                return await client.erase(ACME)

        self.assertEqual(asyncio.run(erase()), {"erased": 3, "remaining": []})
        views = [self.client.get_run(run.id) for run in runs]
        self.assertEqual(
            [(view["state"], view.get("payload"), view.get("output")) for view in views],
            [("succeeded", None, None)] * 2 + [("succeeded", "bob", "bob"), ("cancelled", None, None)],
        )
        self.assertRaisesRegex(RunErasedError, f"run {runs[0].id} succeeded, but its data was erased", runs[0].result)


class Options(Case):
    def test_a_payload_of_512_kib(self):
        app = App(self.endpoint, queue="q", **self.options)
        self.enterContext(app.client)
        echo = app.task("echo")(lambda text: text)
        app.sync()
        self.start(app.worker())
        text = "é" * (256 * 1024 - 1)
        runs = [echo.enqueue(text), *echo.enqueue_many([text] * 3)]
        self.assertEqual([run.result() == text for run in runs], [True] * 4)
        self.assertRaisesRegex(ApiError, "limit_exceeded", echo.enqueue, text + "x")

    def test_the_guides_breaker_and_throttling(self):
        answers = [(429, b"", {"retry-after": "1"}), (200, b'{"text": "Hallo"}', {})]
        translator = self.enterContext(Receiver(lambda request: answers.pop(0)))
        app = App(self.endpoint, queue="q", **self.options)
        self.enterContext(app.client)
        exec(guide_example("raise Throttled"), guide := {"app": app, "TRANSLATOR_URL": translator.url})
        app.sync()
        self.start(app.worker())
        task = self.client.get_task("translate")
        self.assertEqual((task["breaker"]["after"], task["target"]["queue"]["name"]), (5, "q"))
        run = self.ended(guide["translate"].enqueue({"customer": "acme"}).id)
        self.assertEqual((run["output"], run["attempt"], answers), ("Hallo", 1, []))
