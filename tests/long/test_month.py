"""A month of mixed work on a fast clock leaves no table growing."""

import base64
import io
import urllib.request
from collections import Counter
from datetime import timedelta

import pytest

from support.case import QUEUE, Case
from support.harness import BINARY, DEFAULT, HOST, wait_for
from support.shifted_clock import shifted_clock

pytestmark = pytest.mark.long

JOBS = 20
RETENTION = {"runs": 5, "age": "2d"}
SETTLED_DAY = 17
"""By then the first dead letters have expired."""
AUDIT_SUBSPACES = (10, 12)


def read_number(page):
    first = page.read(1)[0]
    return first if first < 251 else int.from_bytes(page.read(2 << (first - 251)), "big")


def read_bytes(page):
    return page.read(read_number(page))


class Month(Case):
    def rows(self):
        """Counts the rows of each table, but for the audit log and the counts by minute, which take longer to fill."""
        dump = f"/v1/cluster/dumps/{self.node.call('POST', '/v1/cluster/dumps')['id']}"
        counts = Counter()
        cursor = b""
        while cursor is not None:
            token = base64.urlsafe_b64encode(cursor).decode().rstrip("=")
            url = f"http://{HOST}:{self.node.port}{dump}?page_token={token}"
            request = urllib.request.Request(url, headers={"authorization": f"Bearer {self.token}"})
            with urllib.request.urlopen(request) as response:
                page = io.BytesIO(response.read()[1:])
            table = read_bytes(page).decode()
            for _ in range(read_number(page)):
                key = read_bytes(page)
                _ = read_bytes(page)
                counts[table] += not (
                    (table == "names" and key[1] in AUDIT_SUBSPACES) or (table == "run_index" and key[1] == 1)
                )
            cursor = read_bytes(page) if read_number(page) else None
        self.node.call("DELETE", dump)
        return counts

    def work_for_a_day(self, day, webhook):
        self.put("job", retention=RETENTION, retry={"max_attempts": 1}, description=f"deployed on day {day}")
        for number in range(JOBS):
            name = f"{day}-{number}"
            job = {"payload": name, "delay": "1ms", "labels": {"order": name}}
            self.node.call("POST", f"{DEFAULT}/tasks/job/trigger", job, {"idempotency-key": name})
            self.put(f"once-{name}", webhook, schedules=[{"delay": "1ms"}])
            event = {"specversion": "1.0", "type": "order", "source": "/shop", "id": name}
            self.node.call("POST", f"{DEFAULT}/cloudevents", event, {"content-type": "application/cloudevents+json"})
        # One worker, because a node forgets old ones only after it has run for a quarter of an hour.
        for number in range(2 * JOBS):
            leases = wait_for("a run", lambda: self.node.claim(DEFAULT, "q", "w"))
            result = {"result": "succeed"} if number % 4 else {"result": "fail", "error": "boom"}
            self.node.complete(DEFAULT, "w", leases, result)

    def test_no_table_grows(self):
        self.start()
        webhook = {"http": self.receiver()[0]}
        self.put("hourly", webhook, schedules=[{"every": "1h"}], retention=RETENTION)
        steps = {
            "first": {"target": webhook},
            "second": {"needs": ["first"], "target": QUEUE, "retry": {"max_attempts": 1}},
        }
        self.put("flow", {"workflow": {"steps": steps}}, triggers=[{"event": {"type": "order"}}], retention=RETENTION)
        for day in range(1, 32):
            self.node.stop()
            with shifted_clock(timedelta(days=day), self.directory):
                self.node.start(BINARY)
            self.node.wait_until_ready()
            self.work_for_a_day(day, webhook)
            if day == SETTLED_DAY:
                settled = self.rows()

        def growth():
            return {
                table: (settled[table], rows) for table, rows in self.rows().items() if rows > 1.2 * settled[table] + 10
            }

        try:
            wait_for("retention", lambda: not growth())
        finally:
            print(settled, self.rows(), sep="\n")
