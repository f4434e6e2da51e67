"""Gives the site the layout of the repository, so that the same relative links work in both."""

import os
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
LINK = re.compile(r'(?:\]\(|src=")([^)"#:\s]+)[)"#]')
LIST_ITEM = re.compile(r"(-|\d+\.) ")


def on_files(files, config):
    """Adds README.md, the pages in docs/, and every file that they link to. MkDocs reports the links that remain broken."""
    pending = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *(ROOT / page for page in pages(config.nav))]
    added = set()
    while pending:
        path = pending.pop()
        if path in added or not path.is_file() or not path.is_relative_to(ROOT):
            continue
        added.add(path)
        files.append(File(path.relative_to(ROOT).as_posix(), str(ROOT), config.site_dir, config.use_directory_urls))
        if path.suffix == ".md":
            pending += [Path(os.path.normpath(path.parent / link)) for link in LINK.findall(path.read_text())]
    return files


def on_page_markdown(markdown, **_):
    """Unlike GitHub, Python-Markdown needs an empty line before a list, and four spaces before the blocks of an item."""
    lines, in_code, in_list = [], False, False
    for line in markdown.splitlines():
        if line.startswith("```"):
            in_code, in_list = not in_code, False
        elif not in_code and LIST_ITEM.match(line):
            lines += [] if in_list and not lines[-1].endswith("```") else [""]
            in_list = True
        elif in_list and line.startswith(" "):
            line = re.sub("^ {2,3}", "    ", line)
        elif line:
            in_list = False
        lines.append(line)
    return "\n".join(lines)


def pages(nav):
    if isinstance(nav, str):
        return [nav]
    return [page for entry in (nav.values() if isinstance(nav, dict) else nav) for page in pages(entry)]
