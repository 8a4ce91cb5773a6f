"""The pytest plug-in, with the fixture `campanile_node`.

pytest loads it before a project's own code, so it must not import `campanile` until a test needs it. That import looks
for generated gRPC code in `sys.path`, and imports modules that gevent patches.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from campanile.testing import LocalNode


@pytest.fixture
def campanile_node(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """A real, empty Campanile node for this test alone. The CAMPANILE_* variables lead new clients to it."""
    from campanile import CampanileError
    from campanile.testing import LocalNode

    for name in ("CAMPANILE_NAMESPACE", "CAMPANILE_TOKEN", "CAMPANILE_CA", "CAMPANILE_PROXY"):
        monkeypatch.delenv(name, raising=False)
    try:
        node = LocalNode(directory=tmp_path_factory.getbasetemp())
    except CampanileError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    with node:
        monkeypatch.setenv("CAMPANILE_ENDPOINT", node.endpoint)
        yield node
