"""An app with an outbox in the database DATABASE_URL. As a program, it places orders until it is killed."""

import itertools
import os
import sys
import uuid

from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from campanile import App
from campanile.sqlalchemy import Outbox

app = App(name="orders", queue="orders")
engine = create_engine(os.environ["DATABASE_URL"])
Outbox(app, engine)


@app.task()
def ship(order: str) -> None:
    pass


def place_order(session: Session) -> None:
    order = uuid.uuid4().hex
    session.execute(text("INSERT INTO orders VALUES (:order)"), {"order": order})
    ship.enqueue(order, tx=session)


if __name__ == "__main__":
    # It pauses inside a transaction whenever it has used up the lines of its input.
    with Session(engine) as session:
        for number in itertools.count():
            place_order(session)
            with session.begin_nested() as savepoint:
                place_order(session)
                if number % 2:
                    savepoint.rollback()
            print("open", flush=True)
            sys.stdin.readline()
            if number % 3:
                session.commit()
            else:
                session.rollback()
