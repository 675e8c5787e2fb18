"""MkDocs hook that publishes the repository files that the documentation links to.

Links are relative, so that they work in a clone. The site has no public repository to point at, so each linked file
outside docs/ becomes a page under repository/. A link to a missing file is left unchanged for MkDocs to report.
"""

import os
import re
from functools import partial
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?P<path>[\w./-]+)(?P<anchor>#[^)]+)?\)")
NOT_SEARCHED = "---\nsearch: {exclude: true}\n---\n"


def site_path(source: Path) -> str:
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS).as_posix()
    return f"repository/{source.relative_to(ROOT).as_posix().removesuffix('.md')}.md"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    sources = [DOCS / page.src_uri for page in files.documentation_pages()]

    def relink(source: Path, link: re.Match[str]) -> str:
        target = (source.parent / link["path"]).resolve()
        if not target.exists():
            return link[0]
        if target.is_dir():
            return link["text"]
        if not target.is_relative_to(DOCS) and target not in sources:
            sources.append(target)
        path = os.path.relpath(site_path(target), Path(site_path(source)).parent)
        return f"[{link['text']}]({path}{link['anchor'] or ''})"

    for source in sources:  # The list grows as links are found.
        path, text = site_path(source), source.read_text()
        if source.suffix == ".md":
            text = LINK.sub(partial(relink, source), text)
        else:
            text = f"# `{source.relative_to(ROOT)}`\n\n````{source.suffix[1:]}\n{text}\n````\n"
        if page := files.get_file_from_path(path):
            page.content_string = text
        else:
            header = "" if path in str(config.nav) else NOT_SEARCHED
            files.append(File.generated(config, path, content=header + text, inclusion=InclusionLevel.NOT_IN_NAV))
    return files
