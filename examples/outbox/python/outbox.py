"""A transactional outbox on SQLite. docs/guide/jobs.md explains it.

python -m campanile sync outbox:app
python outbox.py order ann@example.org
python outbox.py relay
python -m campanile worker outbox:app
"""

import json
import sqlite3
import sys
import time
import uuid
from typing import TypedDict

from campanile import ApiError, App, CampanileError

app = App(name="orders", queue="orders")

SCHEMA = """
CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, email TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS outbox (
    key TEXT PRIMARY KEY, task TEXT NOT NULL, payload TEXT NOT NULL, send_at REAL NOT NULL, error TEXT
);
"""


class Receipt(TypedDict):
    order: int
    email: str


@app.task()
def send_receipt(receipt: Receipt) -> None:
    print(f"receipt for order {receipt['order']} to {receipt['email']}", flush=True)


def connect() -> sqlite3.Connection:
    database = sqlite3.connect("orders.db", timeout=30)
    database.executescript(SCHEMA)
    return database


def place_order(database: sqlite3.Connection, email: str) -> None:
    """Commits the order and its job together, or neither."""
    with database:
        order = database.execute("INSERT INTO orders (email) VALUES (?)", [email]).lastrowid
        # The key is random, because a database may use a row's number again.
        job = [str(uuid.uuid4()), send_receipt.name, json.dumps({"order": order, "email": email}), time.time()]
        database.execute("INSERT INTO outbox (key, task, payload, send_at) VALUES (?, ?, ?, ?)", job)


def relay(database: sqlite3.Connection) -> int:
    """Moves the oldest rows to the cluster, and returns how many it tried. Several relays may run at once."""
    query = "SELECT key, task, payload FROM outbox WHERE send_at <= ? ORDER BY send_at LIMIT 100"
    rows = database.execute(query, [time.time()]).fetchall()
    for key, task, payload in rows:
        try:
            app.client.trigger(task, json.loads(payload), idempotency_key=key, idempotency_ttl="7d")
        except ApiError as error:
            # A refused row must not block the others.
            print(f"the cluster refused the job {key}: {error}", file=sys.stderr)
            postpone = "UPDATE outbox SET send_at = ?, error = ? WHERE key = ?"
            database.execute(postpone, [time.time() + 60, str(error), key])
        else:
            # After a crash here the row is sent again, and its key returns the first job.
            database.execute("DELETE FROM outbox WHERE key = ?", [key])
        database.commit()
    return len(rows)


def relay_forever(database: sqlite3.Connection) -> None:
    while True:
        try:
            if relay(database):
                continue
        except CampanileError as error:
            print(f"the relay will try again: {error}", file=sys.stderr)
        time.sleep(0.5)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["order", email]:
            place_order(connect(), email)
        case ["relay"]:
            relay_forever(connect())
        case _:
            sys.exit("usage: outbox.py order EMAIL | relay")
