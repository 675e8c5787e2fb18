"""The user documentation and its examples: today's, and those of the release whose programs must keep working."""

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import pytest

from scripts.old_data.builds import BUILDS, Build
from tests.support.paths import ROOT

BLOCKS = re.compile(r"^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
"""A fenced Markdown code block, as (language, text)."""
USER_PAGES = ("README.md", "docs/**/*.md", "deploy/README.md", "examples/README.md", "sdk/README.md")
[PROMISED_BUILD] = [build for build in BUILDS if build.release == "0.7.0"]
"""A program that follows this release's documentation works with every later one, given the changelog's steps."""


@dataclass(frozen=True)
class Manual:
    """The files of one revision, by their paths in the repository."""

    name: str
    commit: str | None = None
    """None stands for the working tree."""

    def __str__(self) -> str:
        return self.name

    def read(self, path: str) -> str:
        if self.commit is None:
            return (ROOT / path).read_text()
        return self._git("show", f"{self.commit}:{path}").decode()

    def files(self, *patterns: str) -> list[str]:
        """Return the paths that match any of the glob patterns, in the order of the patterns."""
        if self.commit is None:
            return [path.relative_to(ROOT).as_posix() for pattern in patterns for path in sorted(ROOT.glob(pattern))]
        paths = self._git("ls-tree", "-r", "--name-only", self.commit).decode().splitlines()
        return [path for pattern in patterns for path in paths if PurePosixPath(path).full_match(pattern)]

    def blocks(self, page: str, *languages: str) -> list[str]:
        return [text for language, text in BLOCKS.findall(self.read(page)) if language in languages]

    def block(self, page: str, containing: str) -> str:
        """Return the page's only code block that has this text."""
        [found] = [text for _, text in BLOCKS.findall(self.read(page)) if containing in text]
        return str(found)

    def copy(self, folder: str, destination: Path) -> Path:
        """Copy a folder to `destination`, which must not exist, and return that."""
        if self.commit is None:
            return shutil.copytree(ROOT / folder, destination)
        archive = self._git("archive", f"{self.commit}:{folder}")
        destination.mkdir()
        subprocess.run(["tar", "-x", "-C", destination], input=archive, check=True)
        return destination

    def require_history(self) -> None:
        """Skip the test in a clone that lacks the commit."""
        has_commit = subprocess.run(["git", "-C", ROOT, "cat-file", "-e", str(self.commit)], check=False)
        if has_commit.returncode != 0:
            pytest.skip(f"the Git history does not contain release {self.name}; run `git fetch --unshallow`")

    def _git(self, *arguments: str) -> bytes:
        self.require_history()
        return subprocess.check_output(["git", "-C", ROOT, *arguments])


def checked_out(build: Build, folder: Path) -> dict[str, str]:
    """Return `build.check_out(folder)`, or skip the test in a clone that lacks the release."""
    Manual(build.release, build.commit).require_history()
    return build.check_out(folder)


CURRENT = Manual("current")
PROMISED = Manual(PROMISED_BUILD.release, PROMISED_BUILD.commit)
