"""MkDocs hooks that let the pages stay plain Markdown in the repository.

The README becomes the home page. A file outside docs/ that a page links to, such as an example, becomes a page too,
because no code host is known. The site also gets each page's Markdown, and `llms.txt`, which lists those.
"""

import posixpath
import re
from pathlib import Path

from mkdocs.structure.files import File, InclusionLevel

ROOT = Path(__file__).parents[2]
OUTSIDE = "repository/"
LINK = re.compile(r"^```.*?^```|(?<=\]\()(?![a-z]+:)([^)#\s]+)", re.MULTILINE | re.DOTALL)

_sources = {}  # the path in the repository of each page that is not in docs/
_nav = []


def _find_uri(path):
    """Return where a file of the repository is on the site."""
    if path == "README.md":
        return "index.md"
    return path.removeprefix("docs/") if path.startswith("docs/") else f"{OUTSIDE}{path.removesuffix('.md')}.md"


def _resolve(source, target):
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), target))


def _read(path):
    text = (ROOT / path).read_text("utf-8")
    return text if path.endswith(".md") else f"# {path}\n\n```{Path(path).suffix[1:]}\n{text}```\n"


def on_files(files, config):
    _sources.clear()
    unread = ["README.md", *(f"docs/{file.src_uri}" for file in files.documentation_pages())]
    for path in unread:  # also visits the paths that it appends
        if not path.startswith("docs/"):
            _sources[uri := _find_uri(path)] = path
            files.append(File.generated(config, uri, content=_read(path), inclusion=InclusionLevel.NOT_IN_NAV))
        for target in filter(None, LINK.findall(_read(path))):
            linked = _resolve(path, target)
            if not linked.startswith("docs/") and linked not in unread and (ROOT / linked).is_file():
                unread.append(linked)
    return files


def on_nav(nav, **_):
    _nav[:] = nav.pages


def on_page_markdown(markdown, page, **_):
    source = _sources.get(page.file.src_uri, f"docs/{page.file.src_uri}")
    here = posixpath.dirname(page.file.src_uri) or "."
    if page.file.src_uri.startswith(OUTSIDE):
        page.meta["search"] = {"exclude": True}
    elif page.file.src_uri.startswith(("reference/", "internals/")):  # they are long, and would crowd out the guides
        page.meta["search"] = {"boost": 0.2}
    markdown = re.sub(r"^(```\w+) \w+$", r"\1", markdown, flags=re.MULTILINE)  # the second word is for the tests
    return LINK.sub(
        lambda link: posixpath.relpath(_find_uri(_resolve(source, link[1])), here) if link[1] else link[0], markdown
    )


def on_post_build(config):
    lines, section = [f"# {config.site_name}", "", f"> {config.site_description}"], None
    for page in _nav:
        Path(config.site_dir, page.file.src_uri).write_text(page.markdown, "utf-8")
        if section != (section := page.ancestors[-1].title):
            lines += ["", f"## {section}", ""]
        lines.append(f"- [{page.title}]({page.file.src_uri})")
    Path(config.site_dir, "llms.txt").write_text("\n".join([*lines, ""]), "utf-8")
