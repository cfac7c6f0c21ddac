"""Runs the steps of the manual as they are written."""

import re
import textwrap
from pathlib import Path

from processes import CHART, PROJECT, run


def blocks(page, heading, language):
    section = (PROJECT / f"docs/{page}.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    found = re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)
    assert found, f"'{heading}' in {page} has no {language}"
    return "".join(map(textwrap.dedent, found))


def follow(heading):
    script = Path(__file__).with_suffix(".sh").read_text() + blocks("how-to/kubernetes", heading, "sh")
    Path("steps.sh").write_text(script)
    return run("env", f"CHART={CHART}", "bash", "-euo", "pipefail", "steps.sh")
