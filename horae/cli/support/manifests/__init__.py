"""YAML and JSON job manifests.

files.py finds them, json_parser.py and yaml_parser.py parse them, values.py gives each unquoted value its type, and
reader.py joins these steps. yaml_writer.py writes text that reads back unchanged.
"""

from horae.cli.support.manifests.document import Document, ManifestError
from horae.cli.support.manifests.files import STANDARD_INPUT, file_path, files_in_subfolders, manifest_files, read_text
from horae.cli.support.manifests.reader import read_manifests
from horae.cli.support.manifests.yaml_writer import dump_yaml

__all__ = [
    "STANDARD_INPUT",
    "Document",
    "ManifestError",
    "dump_yaml",
    "file_path",
    "files_in_subfolders",
    "manifest_files",
    "read_manifests",
    "read_text",
]
