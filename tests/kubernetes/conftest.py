"""dev/kubernetes.sh starts these tests.

They need root and micromamba, and take about twenty minutes on two cores. `HELM_VERSION` selects another Helm.
The API server, controller manager and scheduler are real. There is no kubelet: each scheduled pod starts in Linux
namespaces, and `fsGroup`, the cluster's DNS, and kubectl's `exec`, `logs` and `port-forward` are imitated.

An application signs and writes without a failed call through a rolling upgrade, a rolling restart, a lost volume, and
scaling from three members to five and back. The tests also cover evictions, a missing quorum, backups, the recoveries
from lost volumes, and the KMS plugin with etcd 3.4.16.
"""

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
