"""The manual builds as a site that has every page and works offline, and no link in the documentation is broken."""

import os
import re
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from markdown_it import MarkdownIt

from support.harness import BINARY, DEADLINE_SECONDS, ROOT

pytestmark = pytest.mark.requires("mdbook")

DOCS = ROOT / "docs"


class Page(HTMLParser):
    """The ids of an HTML page, its links, and the files that it loads."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        self.loads: list[str] = []
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if name == "id" and value:
                self.ids.add(value)
            elif name in ("href", "src") and value:
                (self.links if tag == "a" else self.loads).append(value)


def broken_links(file: Path, page: Page, anchors: dict[Path, set[str]]) -> list[str]:
    """Checks that each local link names a file and, if that file is in `anchors`, one of its anchors."""
    broken = []
    for link in page.links + page.loads:
        url = urlsplit(link)
        target = Path(os.path.normpath(file.parent / unquote(url.path))) if url.path else file
        lacks_anchor = url.fragment and target in anchors and unquote(url.fragment) not in anchors[target]
        if not url.scheme and (not target.exists() or lacks_anchor):
            broken.append(f"{file}: {link}")
    return broken


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, ROOT / "scripts/manual.py", directory, BINARY]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_SECONDS, check=False)
    # mdBook only warns about text that it drops as unclosed HTML, such as <name> outside of code.
    assert result.returncode == 0 and "WARN" not in result.stderr, result.stderr
    return directory / "manual"


@pytest.fixture(scope="module")
def pages(site: Path) -> dict[Path, Page]:
    return {file: Page(file.read_text()) for file in site.rglob("*.html")}


def built(source: Path, site: Path) -> Path:
    return site / str(source.relative_to(DOCS).with_suffix(".html")).replace("README", "index")


def test_every_page_is_in_the_index(site: Path, pages: dict[Path, Page]) -> None:
    listed = {site / link for link in pages[site / "toc.html"].links}
    unlisted = [source for source in DOCS.rglob("*.md") if built(source, site) not in listed]
    assert unlisted == [], "add these to a table of docs/README.md, or to the index of their folder"


def test_every_page_can_be_found_by_search(site: Path) -> None:
    (index,) = site.glob("searchindex*.js")
    indexed = {site / path for path in re.findall(r'"([\w/-]+\.html)#', index.read_text())}
    assert indexed == {built(source, site) for source in DOCS.rglob("*.md")}


def test_the_links_of_the_site_resolve(pages: dict[Path, Page]) -> None:
    anchors = {file: page.ids for file, page in pages.items()}
    assert [link for file, page in pages.items() for link in broken_links(file, page, anchors)] == []


def test_the_site_loads_nothing_from_the_network(site: Path, pages: dict[Path, Page]) -> None:
    loaded = {url for page in pages.values() for url in page.loads}
    for style in site.rglob("*.css"):
        loaded.update(re.findall(r"""url\(['"]?([^'")]+)""", style.read_text()))
    assert loaded and [url for url in loaded if urlsplit(url).netloc] == []


def test_the_site_has_the_help_of_each_command(site: Path) -> None:
    page = (site / "reference/cli.html").read_text()
    assert "Usage: campanile task delete" in page and "--cancel-runs" in page
    assert page.count("Global options:") == 1


def rows(page: Path) -> list[list[str]]:
    """Returns the text of each cell in each row of a page's tables."""
    found = (re.findall(r"<td.*?>(.*?)</td>", row) for row in page.read_text().split("<tr>"))
    return [[re.sub(r"<.*?>", "", cell) for cell in row] for row in found if row]


def test_the_site_has_every_limit(site: Path) -> None:
    limits = {name: cells for name, *cells in rows(site / "reference/limits.html")}
    declared = re.findall(r"pub const (\w+)", (ROOT / "crates/model/src/base/limits.rs").read_text())
    assert [name for name in declared if name not in limits] == []
    assert limits["PAYLOAD_BYTES"] == ["512 KiB", "A payload, as compact JSON", "limit_exceeded"]
    assert limits["PAUSES_KEPT"] == ["20", "Pauses kept per task", "The oldest are dropped"]
    assert [limits[name][0] for name in ("EVERY_MIN", "LEASE_MAX", "BATCH_LINE_BYTES")] == ["100ms", "1h", "1 MiB"]


def test_the_site_has_the_routes_with_their_types_and_permissions(site: Path, pages: dict[Path, Page]) -> None:
    routes = pages[site / "reference/http-api/routes.html"]
    assert "post-v1namespacesnsclaims" in routes.ids and "types.html#claimrequest" in routes.links
    assert ["worker (required)", "string"] in [row[:2] for row in rows(site / "reference/http-api/types.html")]
    access = rows(site / "reference/access.html")
    assert ["POST /v1/namespaces/{ns}/claims", "work", "worker, admin"] in access
    assert ["queue set", "read, operate", "operator, admin"] in access


def test_links_that_leave_the_manual_become_paths(site: Path) -> None:
    assert "changelog (<code>CHANGELOG.md</code>)" in (site / "index.html").read_text()


def test_the_links_of_the_markdown_files_resolve(site: Path, pages: dict[Path, Page]) -> None:
    """Covers what the site lacks: the links that leave docs/, and those that enter it."""
    anchors = {source: pages[page].ids for source in DOCS.rglob("*.md") if (page := built(source, site)) in pages}
    markdown = MarkdownIt().enable("table")
    sources = [*ROOT.glob("*.md"), *DOCS.rglob("*.md")]
    rendered = {source: Page(markdown.render(source.read_text())) for source in sources}
    assert [link for source, page in rendered.items() for link in broken_links(source, page, anchors)] == []
