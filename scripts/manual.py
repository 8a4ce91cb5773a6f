"""Builds docs/ as a site that works offline, with the pages in the order of docs/README.md. Needs mdBook 0.5."""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import reference

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
SETTINGS = ROOT / "scripts/book"
CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```|`[^`]*`|\[(?P<text>(?:`[^`]*`|[^`\[\]])*)\]\((?P<path>[^:#)\s]+)(?P<anchor>#[^)\s]*)?\)",
    re.DOTALL | re.MULTILINE,
)
"""Matches links to files. It also matches code, so that nothing in code is taken for a link."""


def linked_pages(text: str, directory: Path) -> list[Path]:
    """Returns the pages in `directory` or below it that a text links to, in order and once each."""
    paths = ((directory / link["path"]).resolve() for link in CODE_OR_LINK.finditer(text) if link["path"])
    return list(dict.fromkeys(path for path in paths if path.suffix == ".md" and path.is_relative_to(directory)))


def children(page: Path) -> list[Path]:
    """Returns the pages of the folder X that its index, X.md or X/README.md, links to."""
    folder = page.parent if page.name == "README.md" else page.with_suffix("")
    return [child for child in linked_pages(page.read_text(), page.parent) if child.parent == folder and child != page]


def chapter(page: Path, depth: int) -> Iterator[str]:
    """Yields the lines of a page and its children in the table of contents."""
    title = page.read_text().partition("\n")[0].removeprefix("# ")
    yield f"{'  ' * depth}- [{title}]({page.relative_to(DOCS)})"
    for child in children(page):
        yield from chapter(child, depth + 1)


def summary() -> Iterator[str]:
    """Yields the lines of the table of contents.

    Each heading of the index is a part, and the first link of each table row a chapter. Below that chapter are its
    children, and the other links of the same cell.
    """
    yield "[Contents](README.md)"
    for line in (DOCS / "README.md").read_text().splitlines():
        if line.startswith("## "):
            yield f"\n{line[1:]}\n"
        elif line.startswith("| ["):
            first, *others = linked_pages(line.split("|")[1], DOCS)
            yield from chapter(first, 0)
            for page in others:
                yield from chapter(page, 1)


def for_site(page: Path) -> str:
    """Returns a page's text, in which each link that leaves docs/ is a plain path of the repository."""

    def replace(link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        target = (page.parent / link["path"]).resolve()
        if target.is_relative_to(DOCS):
            # mdBook renames these pages, but not the links to them.
            return f"[{link['text']}]({link['path'].replace('README.md', 'index.md')}{link['anchor'] or ''})"
        path = str(target.relative_to(ROOT))
        names_path = link["text"].startswith("`") and link["text"].strip("`") in path
        return f"`{path}`" if names_path else f"{link['text']} (`{path}`)"

    return CODE_OR_LINK.sub(replace, page.read_text())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("outdir", type=Path, help="the site replaces the folder `manual` in this directory")
    parser.add_argument("binary", type=Path, help="the program whose help and OpenAPI document the site gets")
    options = parser.parse_args()
    site = options.outdir.resolve() / "manual"
    if not shutil.which("mdbook"):
        sys.exit("manual: mdbook is not in PATH. Install mdBook 0.5, or micromamba so that `make docs` can fetch it")
    with tempfile.TemporaryDirectory() as book:
        shutil.copytree(SETTINGS, book, dirs_exist_ok=True)
        source = shutil.copytree(DOCS, Path(book, "src"))
        for page in DOCS.rglob("*.md"):
            (source / page.relative_to(DOCS)).write_text(for_site(page))
        for name, lines in reference.generated(options.binary.resolve()).items():
            with (source / "reference" / name).open("a") as file:
                file.writelines(f"{line}\n" for line in lines)
        (source / "SUMMARY.md").write_text("\n".join(summary()) + "\n")
        if subprocess.run(["mdbook", "build", book, "--dest-dir", site], check=False).returncode != 0:
            sys.exit("manual: mdbook failed")
    print(site / "index.html")


if __name__ == "__main__":
    main()
