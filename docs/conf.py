"""Sphinx's settings for ``make docs``.

The source folder is the repository, so that the Markdown links work both there and in the site.
The README is the home page, and ``docs/contents.md`` is the navigation.
"""

import posixpath
import re
import shutil
from pathlib import Path

import django
from django.conf import settings
from sphinx.application import Sphinx

import vtrr_django

project = "vtrr-django"
release = vtrr_django.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "docs/**"]
exclude_patterns = [".*", "build"]
myst_heading_anchors = 3
smartquotes = False

html_theme = "furo"
html_title = f"{project} {release}"
html_show_copyright = False
html_copy_source = False

add_module_names = False
autodoc_preserve_defaults = True
autodoc_typehints = "description"
autodoc_typehints_description_target = "documented_params"
napoleon_use_ivar = True
toc_object_entries_show_parents = "hide"

# The API reference imports the package, including the modules that need models.
settings.configure(
    INSTALLED_APPS=[
        "django.contrib.admin",
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "vtrr_django",
    ]
)
django.setup()


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Give the README a table of contents for each section of the contents page."""
    if page == "docs/contents":
        source[0] = f"---\norphan: true\n---\n{source[0]}"  # The navigation doesn't list itself.
    if page != root_doc:
        return
    contents = Path(app.srcdir, "docs/contents.md").read_text(encoding="utf-8")
    for section in contents.split("\n## ")[1:]:
        caption = section.splitlines()[0]
        links = re.findall(r"\]\((\S+)\.md\)", section)
        pages = "\n".join(posixpath.normpath(f"docs/{link}") for link in links)
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def add_index(app: Sphinx, error: Exception | None) -> None:
    """Copy the home page to the name that web servers look for."""
    if error is None:
        shutil.copy(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    """Register the two hooks."""
    app.connect("source-read", add_navigation)
    app.connect("build-finished", add_index)
