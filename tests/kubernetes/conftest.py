"""dev/kubernetes.sh starts these tests."""

import os

import pytest
from processes import Servers, run


def pytest_configure(config):
    if os.getpid() != 1:
        raise pytest.UsageError("these tests change mounts and the network: start them with dev/kubernetes.sh")
    config.addinivalue_line("filterwarnings", "error::pytest.PytestUnhandledThreadExceptionWarning")
    os.umask(0o022)
    run("ip", "link", "set", "lo", "up")
    # For the names of network namespaces. It also hides the sockets of the machine's services.
    run("mount", "-t", "tmpfs", "run", "/run")


@pytest.fixture(scope="module")
def servers(request, tmp_path_factory):
    """Also gives the tests of a file their working directory."""
    directory = tmp_path_factory.mktemp(request.module.__name__, numbered=False)
    os.chdir(directory)
    os.environ["HOME"] = str(directory)
    servers = Servers(directory)
    yield servers
    servers.kill(*servers.running)
