"""Runs programs, and waits for their effects."""

import os
import signal
import subprocess
import time
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
CHART = PROJECT / "packaging/helm/keyraft"
# Only a test that has failed waits this long.
PATIENCE_SECONDS = 300


def attempt(*command, stdin=""):
    return subprocess.run(
        command, input=stdin, capture_output=True, text=True, check=False, timeout=3 * PATIENCE_SECONDS
    )


def run(*command, stdin=""):
    result = attempt(*command, stdin=stdin)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def refusal(*command, stdin=""):
    result = attempt(*command, stdin=stdin)
    assert result.returncode != 0, f"{command} succeeded\n{result.stdout}"
    return result.stderr


def eventually(what, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.5)
    return result


def spawn(log, *command):
    with open(log, "ab") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)


class Servers:
    """Programs in the background, each with a log in one directory."""

    def __init__(self, directory):
        self.directory = directory
        self.commands = {}
        self.running = {}

    def start(self, name, *command):
        """Without a command, starts the server as before."""
        self.commands[name] = command or self.commands[name]
        self.running[name] = spawn(self.directory / f"{name}.log", *self.commands[name])

    def kill(self, *names):
        for name in names:
            process = self.running.pop(name)
            # `keyraft setup --serve` runs the member as a child.
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
