"""Sphinx's settings for ``make docs``.

The source folder is the repository, so that the Markdown links work both there and in the site.
The README is the home page, and its table of pages is the navigation.
"""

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
    """Give the README a table of contents for each row of its table of pages."""
    if page != root_doc:
        return
    for caption, links in re.findall(r"^\| (.+?) \| (\[.+) \|$", source[0], re.MULTILINE):
        pages = "\n".join(re.findall(r"\]\((\S+)\.md\)", links))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def add_index(app: Sphinx, error: Exception | None) -> None:
    """Copy the home page to the name that web servers look for."""
    if error is None:
        shutil.copy(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    """Register the two hooks."""
    app.connect("source-read", add_navigation)
    app.connect("build-finished", add_index)
