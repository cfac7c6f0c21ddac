#!/usr/bin/env python3
"""Prints the median duration of each step of a create, from the primary's log on standard input.

The log needs `filter = "info,keyraft::steps=trace"`, and the keys must be created one at a time.
"""
import re
import sys
from datetime import datetime
from statistics import median

STEPS = ("receive", "audit-request", "generate", "prepare", "commit", "finalize", "audit-result")

lines = (re.match(r'(\S+)Z +TRACE keyraft::steps: step="(\S+)"', line) for line in sys.stdin)
ends = [(line[2], datetime.fromisoformat(line[1])) for line in lines if line]


def creates_with(steps):
    windows = (dict(ends[at : at + len(steps)]) for at in range(len(ends)))
    return [window for window in windows if tuple(window) == steps]


# A create whose entry carries its audit record lacks the last step.
steps = max(STEPS, STEPS[:-1], key=lambda steps: len(creates_with(steps)))
creates = creates_with(steps)
if not creates:
    sys.exit("The log contains no complete create.\n\n" + __doc__)


def print_median(name, start, end):
    print(f"{name:14} {median((create[end] - create[start]).total_seconds() for create in creates) * 1000:6.2f} ms")


for previous, step in zip(steps, steps[1:]):
    print_median(step, previous, step)
print_median(f"{len(creates)} creates", steps[0], steps[-1])
