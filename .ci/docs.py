"""Builds the site with mdBook, and checks the links, anchors and images in its HTML. Run it through .ci/docs.

Usage: python3 .ci/docs.py WORK_FOLDER SITE_FOLDER

The pages are written for GitHub, where a link may lead to any file or folder of the repository. So this copies each page
to the work folder under its path in the repository, and makes a page of each source file and folder that a page links to.
The folder lab/ of the site gets the laboratory's page.
"""

import html
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote

SUMMARY = Path("docs/SUMMARY.md")
IMAGES = (".png", ".svg")
NOT_SOURCES = {"target", "node_modules", "__pycache__"}
# mdBook cannot highlight protos, but their comments and strings are those of Java.
LANGUAGES = {".proto": "java", ".rs": "rust", ".py": "python", ".yml": "yaml"}
# A link's target is the only group. Code comes first, so that what looks like a link in it is left alone.
LINK = re.compile(r"^ *```.*?^ *```$|`[^`\n]*`|(?<=\]\()([^)#:\s]+)(?=[)#\s])", re.MULTILINE | re.DOTALL)
# On GitHub, a link to this heading explains how to open the laboratory. In the site, it opens it.
LAB_LINK = re.compile(r"(?<=\]\()[^)#:\s]*from-a-link\.md#open-it(?=\))")
LAB_PAGE = Path("lab/index.html")


def resolve(page, link):
    return Path(os.path.normpath(page.parent / link))


def page_of(path):
    """The Markdown file that shows a file or folder of the repository."""
    if path.is_dir():
        return path / "README.md"
    return path if path.suffix == ".md" else Path(f"{path}.md")


def text_of(path):
    """The content of that file."""
    if page_of(path).exists():
        return page_of(path).read_text("utf-8")
    if path.is_dir():
        files = [file.relative_to(path) for file in sorted(path.rglob("*")) if file.is_file()]
        return f"# {path}/\n\n" + "".join(f"* [{file}]({file})\n" for file in files if not NOT_SOURCES & set(file.parts))
    language = LANGUAGES.get(path.suffix, path.suffix[1:])
    return f"# {path}\n\n~~~~~~{language}\n{path.read_text('utf-8').rstrip()}\n~~~~~~\n"


def navigation():
    """Returns mdBook's summary, and the paths in it. The pages of a folder in docs/ without a README follow its line."""
    lines, paths = [], []
    for line in SUMMARY.read_text("utf-8").splitlines():
        if entry := re.fullmatch(r"( *)\* \[(.+)\]\((.+)\)", line):
            indent, title, path = entry[1], entry[2], resolve(SUMMARY, entry[3])
            if not path.exists():
                sys.exit(f"{SUMMARY}: {path} does not exist")
            lines.append(f"{indent}* [{title}]({page_of(path)})")
            paths.append(path)
            if path.is_dir() and not page_of(path).exists():
                for page in sorted(path.glob("*.md")):
                    lines.append(f"{indent}  * [{text_of(page).splitlines()[0].lstrip('# ')}]({page})")
                    paths.append(page)
        elif line.startswith("#"):
            lines.append(f"\n# {line.lstrip('# ')}\n")
    return lines, paths


def copy_pages(paths, source):
    """Writes these paths as pages, and all that they link to. Returns the paths by their pages."""
    pending, pages = list(paths), {}

    def relink(link):
        target = link[1] and resolve(page, link[1])
        if not target or not target.exists():
            return link[0]
        if target.suffix in IMAGES:
            (source / target).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(target, source / target)
            return link[0]
        pending.append(target)
        return os.path.relpath(page_of(target), page.parent)

    while pending:
        path = pending.pop()
        if (page := page_of(path)) not in pages:
            pages[page] = path
            (source / page).parent.mkdir(parents=True, exist_ok=True)
            text = LINK.sub(relink, text_of(path)) if page.exists() or path.is_dir() else text_of(path)
            text = LAB_LINK.sub(os.path.relpath(LAB_PAGE, page.parent), text)
            (source / page).write_text(text, "utf-8")
    return pages


def copy_lab(source):
    """Copies the page of `quorate lab`. With the address of a program, it calls that instead of a server."""
    page = source / LAB_PAGE
    shutil.copytree("crates/lab/web/assets", page.parent)
    page.write_text(page.read_text("utf-8").replace("<html ", '<html data-program="quorate.wasm" '), "utf-8")


def broken_links(site):
    # The anchors of the laboratory's page are its tabs, and not headings.
    texts = {page: page.read_text("utf-8") for page in site.rglob("*.html") if page != site / LAB_PAGE}
    ids = {page: set(re.findall(r'<\w[^<>]* id="([^"]+)"', text)) for page, text in texts.items()}
    for page, text in texts.items():
        for link in re.findall(r'<\w[^<>]* (?:href|src|srcset)="([^":]+)"', text):
            file, _, anchor = unquote(html.unescape(link)).partition("#")
            target = resolve(page, file) if file else page
            if not target.is_file() or site not in target.parents:
                yield f"{page}: {link} does not exist"
            elif anchor and target in ids and anchor not in ids[target]:
                yield f"{page}: {link} names no heading"


def main(work, site):
    shutil.rmtree(work, ignore_errors=True)
    source = work / "src"
    # Some pictures are only named in HTML.
    shutil.copytree("docs/figures", source / "docs/figures")
    shutil.copy("docs/site.toml", work / "book.toml")
    shutil.copy("docs/site.css", work)
    copy_lab(source)

    lines, paths = navigation()
    listed = {page_of(path) for path in paths}
    problems = [f"{page}: add it to {SUMMARY}" for page in sorted(set(Path("docs").rglob("*.md")) - listed)]
    pages = copy_pages(paths, source)
    # mdBook renders only what its summary has.
    others = [f"* [{path}]({page})\n" for page, path in sorted(pages.items()) if page not in listed]
    (source / "files.md").write_text("# Source files\n\nThe files of the repository that these pages link to.\n\n" + "".join(others))
    lines += ["* [Source files](files.md)", *(f"  {line.strip()}" for line in others)]
    (source / "SUMMARY.md").write_text("\n".join(lines), "utf-8")

    # A warning means that text is lost, such as a `<NAME>` outside of code, which a browser takes for a tag.
    built = subprocess.run(["mdbook", "build", work, "--dest-dir", site.resolve()], stderr=subprocess.PIPE, text=True)
    problems += [line for line in built.stderr.splitlines() if not line.lstrip().startswith("INFO")]
    problems += broken_links(site)
    if problems or built.returncode:
        sys.exit("\n".join(problems))


main(Path(sys.argv[1]), Path(sys.argv[2]))
