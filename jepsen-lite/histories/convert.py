#!/usr/bin/env python3
"""Converts Porcupine's test data into the histories that jepsen-lite reads: convert.py FROM TO.

FROM has an INDEX.tsv with the files and their verdicts. A `.log` is Jepsen's log of a register in etcd, and any other file
has the EDN events of a store of texts.
"""

import json
import re
import sys
from pathlib import Path

REGISTER = re.compile(r".* - (\d+)\s+:(\w+)\s+:(\w+)\s+(.*)")
TEXTS = re.compile(r'\{:process (\d+), :type :(\w+), :f :(\w+), :key "(.*)", :value (nil|".*")\}')


def fields(pattern: re.Pattern[str], line: str) -> tuple[str, ...]:
    found = pattern.fullmatch(line.strip())
    if not found:
        sys.exit(f"this line is not an event: {line}")
    return found.groups()


def register_event(line: str) -> dict[str, object]:
    process, kind, function, value = fields(REGISTER, line)
    client, numbers = {"client": int(process)}, [int(number) for number in re.findall(r"\d+", value)]
    number = numbers[0] if numbers else None
    if kind == "invoke":
        calls = {"read": "read-register", "write": {"write-register": number}, "cas": {"compare-and-set": numbers}}
        return {"call": [client, {"op": calls[function]}]}
    ends = {
        "ok": {"number": number} if function == "read" else "done",
        "fail": {"condition-failed": None} if function == "cas" else {"failed": "timed-out"},
        "info": {"unknown": "timed-out"},
    }
    return {"end": [client, ends[kind]]}


def text_event(line: str) -> dict[str, object]:
    process, kind, function, key, value = fields(TEXTS, line)
    client, text = {"client": int(process)}, {} if value == "nil" else {"text": json.loads(value)}
    if kind == "invoke":
        return {"call": [client, {"op": f"{function}-text", "name": key, **text}]}
    return {"end": [client, {"ok": text if function == "get" else "done"}[kind]]}


def convert(source: Path, target: Path) -> None:
    header, *rows = (source / "INDEX.tsv").read_text().splitlines()
    target.mkdir(parents=True, exist_ok=True)
    index = [header]
    for row in rows:
        file, verdict = row.split("\t")
        event, name = register_event if file.endswith(".log") else text_event, f"{Path(file).stem}.jsonl"
        # Only the order of the events is known, so they are a millisecond apart.
        events = ([at * 1_000_000, event(line)] for at, line in enumerate((source / file).read_text().splitlines()))
        (target / name).write_text("".join(json.dumps(it, separators=(",", ":")) + "\n" for it in events))
        index.append(f"{name}\t{verdict}")
    (target / "INDEX.tsv").write_text("\n".join(index) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    convert(Path(sys.argv[1]), Path(sys.argv[2]))
