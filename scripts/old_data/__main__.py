"""Store a small cluster and its backup with each released build: `python -m scripts.old_data [NAME...]`.

It writes the data sets that are missing from tests/data/formats, whose README describes them. Each takes two minutes.
"""

import asyncio
import tempfile
from pathlib import Path

import click

from scripts.old_data.builds import BUILDS
from scripts.old_data.recording import Recording
from tests.support.paths import ROOT

FORMATS = ROOT / "tests" / "data" / "formats"


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice([build.folder for build in BUILDS]))
@click.option("--output", type=Path, default=FORMATS, help="Folder for the data sets.")
def main(names: tuple[str, ...], output: Path) -> None:
    for build in BUILDS:
        if names and build.folder not in names:
            continue
        folder = output / build.folder
        if folder.exists():
            print(f"{folder} exists, and stays as it is")
            continue
        with tempfile.TemporaryDirectory(prefix="horae-") as scratch:
            asyncio.run(Recording(build, Path(scratch)).write(folder))
        print(f"wrote {folder}")


if __name__ == "__main__":
    main()
