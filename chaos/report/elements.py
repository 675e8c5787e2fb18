"""HTML and SVG element builders. Text is escaped on output, so a history cannot inject markup."""

from xml.etree.ElementTree import Element, tostring

Child = Element | str | int | float | None


def element(name: str, /, *children: Child, **attributes: object) -> Element:
    """Create an element. In attribute names, a trailing underscore is dropped and others become hyphens.

    An attribute or child that is None is omitted.
    """
    node = Element(name, {_attribute(key): str(value) for key, value in attributes.items() if value is not None})
    for child in children:
        if isinstance(child, Element):
            node.append(child)
        elif child is not None:
            _append_text(node, str(child))
    return node


def _attribute(key: str) -> str:
    return key if key == "viewBox" else key.rstrip("_").replace("_", "-")


def _append_text(to: Element, text: str) -> None:
    """Append text, replacing unprintable characters."""
    text = "".join(char if char.isprintable() or char in "\n\t" else "\N{REPLACEMENT CHARACTER}" for char in text)
    if len(to):
        to[-1].tail = (to[-1].tail or "") + text
    else:
        to.text = (to.text or "") + text


def table(headings: list[str], rows: list[list[Child]], *, empty: str) -> Element:
    if not rows:
        return element("p", empty, class_="quiet")
    head = element("tr", *(element("th", heading, scope="col") for heading in headings))
    body = [element("tr", *(element("td", cell) for cell in row)) for row in rows]
    return element(
        "div", element("table", element("thead", head), element("tbody", *body)), class_="scroll", tabindex="0"
    )


def to_html(root: Element) -> str:
    return "<!doctype html>\n" + tostring(root, encoding="unicode", method="html") + "\n"
