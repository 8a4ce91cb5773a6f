"""No crash of the function `fulfil` charges or refunds twice."""

from pathlib import Path

import pytest
from shop import Sale, create_tables, fulfil, sql

from campanile.testing import crash_test


def test_fulfil(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    create_tables()
    crash_test(
        fulfil,
        Sale(1, "ann@example.org", 250_000),
        reset=lambda: sql("DELETE FROM payments"),
        effects=lambda: sql("SELECT order_id, cents FROM payments ORDER BY cents"),
        signals={"approve": None},
        calls={"parcel": None},
    )
