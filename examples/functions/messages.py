"""Durable functions that take messages. `pytest test_messages.py` crashes each at every step.

Start a worker with `python -m campanile worker messages:app --sync`, and send a signal with
`campanile workflow signal RUN NAME`.
"""

from datetime import timedelta
from itertools import count

from campanile import ApiError, App, Job, WaitTimedOut

app = App(name="messages", queue="messages")
QUIET = timedelta(weeks=1)
effects: dict[str, str] = {}
"""Stands in for a payment provider, a mail server and a warehouse."""


def do(what: str, key: str) -> None:
    effects.setdefault(key, what)


@app.task(durable=True)
def subscribe(customer: str, job: Job) -> None:
    """Bills each month until the signal `cancel`."""
    for month in count(1):
        job.steps.run(f"bill-{month}", do, f"bill {customer} for month {month}")
        try:
            job.steps.wait(f"month-{month}", signal="cancel", timeout=timedelta(days=30))
        except WaitTimedOut:
            continue
        return


@app.task(durable=True)
def remind(approver: str, job: Job) -> None:
    """Mails a link each day until the signal `approve`. A rejection fails the run."""
    for day in count(1):
        job.steps.run(f"mail-{day}", do, f"ask {approver} to approve {job.first_run_id}")
        try:
            job.steps.wait(f"day-{day}", signal="approve", timeout=timedelta(days=1))
        except WaitTimedOut:
            continue
        job.steps.run("publish", do, "publish")
        return


@app.task(durable=True)
def inbox(job: Job) -> None:
    """Answers each signal `message` in order, until a week has passed without one. Senders use `deliver`."""
    for number in count(1):
        try:
            text = job.steps.wait(f"message-{number}", signal="message", timeout=QUIET)
        except WaitTimedOut:
            return
        job.steps.run(f"answer-{number}", do, f"answer {text}")


def deliver(run_id: str, text: str, key: str) -> str:
    """Sends a message to an inbox, or to a new one if that takes no more. Returns the run for the next message."""
    while True:
        try:
            app.client.signal_step(run_id, "message", {"output": text, "key": key})
            return run_id
        except ApiError as error:
            if error.code != "signal_refused":
                raise
        # All senders that this run has refused get the same new one.
        run_id = inbox.enqueue(idempotency_key=f"inbox-after-{run_id}").id


@app.task(durable=True)
def order(customer: str, job: Job) -> None:
    """Ships after an hour, unless the customer has sent the signal `cancel`."""
    job.steps.run("charge", do, f"charge {customer}")
    try:
        job.steps.wait("cancel", timeout=timedelta(hours=1))
    except WaitTimedOut:
        job.steps.run("ship", do, f"ship to {customer}")
    else:
        job.steps.run("refund", do, f"refund {customer}")
