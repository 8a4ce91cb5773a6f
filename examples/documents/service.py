"""The web service. It has no sign-in, so keep it on loopback."""

import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any

import fastapi
from fastapi import Body, FastAPI, HTTPException
from fastapi.responses import FileResponse
from pipeline import Base, Document, Session, Vectors, app, digest, engine, index
from sqlalchemy import delete

from campanile import ApiError

Customer = Annotated[str, fastapi.Path(pattern=r"^[a-z0-9-]{1,40}$")]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    Base.metadata.create_all(engine)
    yield


api = FastAPI(lifespan=lifespan)


@api.get("/")
def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@api.post("/customers/{customer}/documents")
def upload(customer: Customer, text: Annotated[str, Body(embed=True, max_length=5000)]) -> dict[str, int]:
    """Commits the document and its job together. The runs that the job calls inherit its labels."""
    with Session.begin() as session:
        session.add(document := Document(customer=customer, text=text))
        session.flush()
        index.enqueue(document.id, tx=session, labels={"customer": customer, "document": str(document.id)})
        return {"id": document.id}


@api.get("/customers/{customer}/documents/{id}")
def status(customer: Customer, id: int) -> dict[str, Any]:
    with Session() as session:
        document = session.get(Document, id)
        if not document or document.customer != customer:
            raise HTTPException(404)
    runs = app.client.find_runs(task=index.name, run_label=f"document={id}", limit=1)["items"]
    if not runs:
        return {"state": "pending", "progress": 0, "data": None}
    run = app.client.get_run(runs[0]["id"])
    return {"state": run["state"], "progress": run.get("progress", 0), "data": run.get("progress_data")}


@api.put("/customers/{customer}/digest")
def schedule_digest(customer: Customer, cron: Annotated[str, Body()], time_zone: Annotated[str, Body()]) -> None:
    try:
        digest.schedule(customer, customer, cron=cron, time_zone=time_zone, labels={"customer": customer})
    except ApiError as error:
        raise HTTPException(422 if error.status in (400, 422) else 503, error.detail) from error


@api.delete("/customers/{customer}")
def erase(customer: Customer) -> dict[str, int]:
    """A job that is still in the outbox has only a document's id, and will find no document."""
    digest.unschedule(customer)
    with Session.begin() as session:
        session.execute(delete(Document).filter_by(customer=customer))
    erasure = app.client.erase({"customer": customer})
    if erasure["remaining"]:
        raise HTTPException(503, "some runs have not stopped yet: repeat the request")
    return {"erased": erasure["erased"]}


@api.post("/stand-in")
def stand_in_for_a_provider(sentences: list[str]) -> Vectors:
    time.sleep(1)
    return [[round(random.random(), 9) for _ in range(1536)] for _ in sentences]
