"""YAML output that reads back unchanged in YAML 1.1 and 1.2."""

import re
from typing import Any

import msgspec
import yaml

from horae.cli.support.controls import CONTROL, escape_controls
from horae.cli.support.manifests.values import NUMBER

_OCTAL = re.compile(r"0o[0-7]+")
_MARK = "\ue000"
_NEEDS_STAND_IN = re.compile(f"[{_MARK}\U00010000-\U0010ffff]")
_STAND_IN = re.compile(f"{_MARK}([0-9a-f]{{6}})")
"""libyaml would write 𠮷 and emoji as escapes, so it gets a private-use character and the code point instead.

It folds lines only at spaces, so a stand-in stays whole.
"""


class _Dumper(yaml.CSafeDumper):
    """A dumper that preserves strings and numbers exactly."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


def _number_node(dumper: _Dumper, number: float | msgspec.Raw) -> yaml.ScalarNode:
    """Spell a number as the job's target receives it. libyaml adds a tag where YAML 1.1 needs one, as in 1e3."""
    return dumper.represent_scalar("tag:yaml.org,2002:float", msgspec.json.encode(number).decode())


def _text_node(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    style = None
    if CONTROL.search(text):
        style = '"'  # No other style has escapes.
    elif NUMBER.match(text) or _OCTAL.fullmatch(text):
        style = "'"  # The dumper quotes only the numbers of YAML 1.1, which lacks 1e3, 089 and 0o17.
    elif text[:1].isspace() and "\n" not in text:
        style = "'"  # A no-break space before a key would look like indentation.
    elif "\n" in text.strip():
        style = "|"  # Keep scripts readable. libyaml quotes the text instead if a block cannot hold it exactly.
    return dumper.represent_scalar("tag:yaml.org,2002:str", _NEEDS_STAND_IN.sub(_stand_in, text), style=style)


def _stand_in(character: re.Match[str]) -> str:
    return f"{_MARK}{ord(character[0]):06x}"


def _character(stand_in: re.Match[str]) -> str:
    return chr(int(stand_in[1], 16))


_Dumper.add_representer(str, _text_node)
_Dumper.add_representer(float, _number_node)
_Dumper.add_representer(msgspec.Raw, _number_node)


def dump_yaml(value: Any) -> str:
    """Serialize plain values as YAML in key order, quoting strings that are ambiguous in YAML 1.1 or 1.2."""
    text: str = yaml.dump(
        value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120, default_flow_style=False
    )
    return escape_controls(_STAND_IN.sub(_character, text))
