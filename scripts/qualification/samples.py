"""How much of its full work a step ran. The step's commands print their counts, and the driver reads its log."""

import re

import msgspec

LINE = re.compile(r"^sample: (\d+) of (\d+) (.+)$", re.MULTILINE)


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """The seeds, test cases, mutants, minutes or fault campaigns that a step ran, and those of its full form."""

    unit: str
    ran: int
    full: int
    share: float
    """From 0 to 1. It can exceed the share that was asked for, because every test and campaign runs at least once."""

    def __str__(self) -> str:
        return f"{self.ran} of {self.full} {self.unit} ({self.share:.1%})"


def sample_line(ran: int, full: int, unit: str) -> str:
    """Return the line that a command prints when it ends. `count` in the Makefile prints the same."""
    return f"sample: {ran} of {full} {unit}"


def read_sample(log: str) -> Sample | None:
    """Add up the counts in a step's log, which all have the same unit. Return None if there are none."""
    counts = LINE.findall(log)
    ran = sum(int(ran) for ran, _, _ in counts)
    full = sum(int(full) for _, full, _ in counts)
    if not full:
        return None
    return Sample(unit=counts[-1][2], ran=ran, full=full, share=round(ran / full, 3))
