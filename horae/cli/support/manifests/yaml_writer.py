"""YAML output that reads back unchanged in YAML 1.1 and 1.2."""

import re
from typing import Any

import yaml

from horae.cli.support.manifests.values import NUMBER

_OCTAL = re.compile(r"0o[0-7]+")


class _Dumper(yaml.SafeDumper):
    """A dumper that preserves strings exactly. libyaml's is faster, but writes 𠮷 and emoji as escapes."""


def _text_node(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    style = None
    if any(character in text for character in "\x85\u2028\u2029"):
        style = '"'  # In other styles, these line breaks would become spaces.
    elif NUMBER.match(text) or _OCTAL.fullmatch(text):
        style = "'"  # The dumper quotes only the numbers of YAML 1.1, which lacks 1e3, 089 and 0o17.
    elif text[:1].isspace() and "\n" not in text:
        style = "'"  # A no-break space before a key would look like indentation.
    elif "\n" in text.strip():
        style = "|"  # Keep scripts readable. PyYAML quotes the text instead if a block cannot hold it exactly.
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _text_node)


def dump_yaml(value: Any) -> str:
    """Serialize plain values as YAML in key order, quoting strings that are ambiguous in YAML 1.1 or 1.2."""
    text: str = yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120, default_flow_style=False
    )
    return text
