"""The database and the tasks. A document is embedded paragraph by paragraph, by a provider that may fail."""

import os
from dataclasses import dataclass

import urllib3
from sqlalchemy import JSON, create_engine, func, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from campanile import App, Job, PermanentError, Throttled
from campanile.sqlalchemy import Outbox, outbox_table

PROVIDER_URL = os.environ.get("PROVIDER_URL", "http://127.0.0.1:8000/stand-in")

type Vectors = list[list[float]]


class Base(DeclarativeBase):
    pass


class Document(Base):
    __tablename__ = "documents"

    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    text: Mapped[str]
    vectors: Mapped[Vectors | None] = mapped_column(JSON(none_as_null=True))


engine = create_engine(os.environ["DATABASE_URL"], pool_pre_ping=True)
Session = sessionmaker(engine)
app = App(name="documents", queue="documents")
outbox_table(Base.metadata)
Outbox(app, engine)


@dataclass
class Paragraph:
    customer: str
    text: str


@app.task(breaker={"after": 3, "probe": "2s"}, fair_key="{{ payload.customer }}", retry={"max_attempts": 10})
def embed(paragraph: Paragraph) -> Vectors:
    """Returns a vector for each sentence, of about 20 kB."""
    sentences = paragraph.text.split(". ", maxsplit=15)
    response = urllib3.request("POST", PROVIDER_URL, json=sentences, timeout=120, retries=False)
    if response.status == 429:
        raise Throttled(int(response.headers.get("retry-after", 1)))
    if response.status != 200:
        raise OSError(f"the provider answered {response.status}")
    vectors: Vectors = response.json()
    return vectors


def load(id: int, key: str) -> list[Paragraph]:
    with Session() as session:
        document = session.get(Document, id)
        if not document:
            raise PermanentError("the document was deleted")
        return [Paragraph(document.customer, text) for text in document.text.split("\n\n")]


def save(id: int, vectors: Vectors, key: str) -> None:
    with Session.begin() as session:
        session.execute(update(Document).filter_by(id=id).values(vectors=vectors))


@app.task(durable={"calls": [embed]})
def index(id: int, job: Job) -> None:
    paragraphs = job.steps.run("load", load, id)
    vectors = []
    for number, paragraph in enumerate(paragraphs):
        job.set_progress(number / len(paragraphs), {"reading": paragraph.text[:80]})
        vectors += job.steps.call(f"embed-{number}", embed, paragraph)
    job.steps.run("save", save, id, vectors)


@app.task()
def digest(customer: str) -> str:
    with Session() as session:
        indexed = session.scalar(select(func.count(Document.vectors)).where(Document.customer == customer))
    return f"{customer} has {indexed} indexed documents"
