"""A small HTML parser that also finds what a strict Content Security Policy would block."""

import re
from collections import defaultdict
from html.parser import HTMLParser
from urllib.parse import urlsplit

VOID = {"br", "hr", "img", "input", "link", "meta", "wbr"}


def numbers(text):
    """Return the numbers in a text, except those inside a name, id or date."""
    found = re.findall(r"(?<![\w.,:-])\d+(?:[,.]\d+)*(?![\w-]|[,.:]\d)", text)
    return [float(number.replace(",", "")) for number in found]


class Element:
    def __init__(self, tag, attrs):
        self.tag, self.attrs = tag, attrs
        self.classes = attrs.get("class", "").split()
        self.names = {tag, f"#{attrs.get('id')}", *(f".{name}" for name in self.classes)}
        self.descendants, self.strings = [], []

    def __getitem__(self, name):
        return self.attrs[name]

    def __repr__(self):
        return f"<{self.tag} {self.attrs}>"

    def select(self, selector, **attrs):
        """Return the elements that match space-separated tags, ``.classes`` and ``#ids``."""
        found = [self]
        for name in selector.split():
            found = [one for parent in found for one in parent.descendants if name in one.names]
        return [one for one in found if attrs.items() <= one.attrs.items()]

    def one(self, selector, **attrs):
        found = self.select(selector, **attrs)
        assert len(found) == 1, (selector, attrs, found)
        return found[0]

    def texts(self, selector):
        return [one.text for one in self.select(selector)]

    @property
    def text(self):
        return " ".join(" ".join(self.strings).replace(" <wbr> ", "").split())

    @property
    def links(self):
        """The URL of each link, by its text."""
        return {one.text: one.attrs.get("href", "") for one in self.select("a")}

    @property
    def urls(self):
        return [one.attrs.get("href", "") for one in self.select("a")]

    @property
    def fields(self):
        """The data that a form submits if the user changes nothing."""
        found = defaultdict(list)
        for one in self.select("input"):
            if "name" in one.attrs and one["type"] != "checkbox":
                found[one["name"]].append(one.attrs.get("value", ""))
        return {name: values if values[1:] else values[0] for name, values in found.items()}


class Page(Element):
    def __init__(self, html):
        super().__init__("document", {})
        self.html = html
        parser = _Parser(self)
        parser.feed(html)
        parser.close()

    @property
    def unsafe(self):
        """The elements with inline scripts, inline styles or URLs of other sites."""
        return [one for one in self.descendants if _is_unsafe(one)]


def _is_unsafe(element):
    attrs = element.attrs
    urls = [urlsplit(attrs[name]) for name in ("src", "href", "action") if name in attrs]
    return (
        element.tag in {"style", "iframe", "object", "embed", "base"}
        or (element.tag == "script" and (element.text or not attrs.get("src")))
        or any(name == "style" or name.startswith("on") for name in attrs)
        or any(url.scheme or url.netloc for url in urls)
    )


class _Parser(HTMLParser):
    def __init__(self, page):
        super().__init__()
        self.parents = [page]

    def handle_startendtag(self, tag, attrs):
        element = Element(tag, {name: value or "" for name, value in attrs})
        for parent in self.parents:
            parent.descendants.append(element)
        return element

    def handle_starttag(self, tag, attrs):
        element = self.handle_startendtag(tag, attrs)
        if tag == "wbr":
            self.handle_data("<wbr>")
        if tag not in VOID:
            self.parents.append(element)

    def handle_endtag(self, tag):
        element = self.parents.pop()
        assert element.tag == tag, f"</{tag}> closes {element}"

    def handle_data(self, data):
        for parent in self.parents:
            parent.strings.append(data)
