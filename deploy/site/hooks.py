"""MkDocs hooks that adapt the manual, which is written to be read in the repository."""

import posixpath
import re
from pathlib import Path
from typing import Any

LINK = re.compile(r"\[([^\[\]]+)\]\(([^)#]+)[^)]*\)")


def on_config(config: Any) -> None:
    """Takes the navigation from the manual's index page."""
    index = Path(config.docs_dir, "README.md").read_text(encoding="utf-8")
    config.nav = [{"Overview": "README.md"}]
    for section in index.split("\n## ")[1:]:
        links = LINK.findall(section)
        pages = [{title: path} for title, path in links if not path.startswith("../")]
        config.nav.append({section.splitlines()[0]: pages})


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """Replaces links to files outside the manual with their paths in the repository."""
    folder = posixpath.join("docs", posixpath.dirname(page.file.src_uri))

    def replace(link: re.Match[str]) -> str:
        title, target = link.groups()
        path = posixpath.normpath(posixpath.join(folder, target))
        if path.startswith("docs/"):
            return link.group()
        return f"{title} (`{path}` in the repository)"

    return LINK.sub(replace, markdown)
