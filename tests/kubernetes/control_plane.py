"""The real etcd, API server, controller manager and scheduler, with their files in the working directory."""

import json
import os
import secrets
import ssl
from http.client import HTTPSConnection
from pathlib import Path

from processes import attempt, eventually, run

NAMESPACE = "keyraft"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
ETCD = "http://127.0.0.1:2379"


class ApiError(Exception):
    def __init__(self, status):
        super().__init__(status["message"])
        self.code = status["code"]


class ControlPlane:
    def __init__(self, servers):
        self.servers = servers
        self.token = secrets.token_hex()
        Path("tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-keyout", "api.key", "-out", "api.pem",
            "-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1")
        self.tls = ssl.create_default_context(cafile="api.pem")
        os.environ["KUBECONFIG"] = str(servers.directory / "kubeconfig")
        for setting in (
            "set-cluster test --server https://127.0.0.1:6443 --certificate-authority api.pem",
            f"set-credentials test --token {self.token}",
            f"set-context test --cluster test --user test --namespace {NAMESPACE}",
            "use-context test",
        ):
            run("kubectl", "config", *setting.split())
        servers.start("etcd", "etcd", "--data-dir=etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}")

    def start_api_server(self, *options):
        self.servers.start(
            "api-server", "kube-apiserver", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", "--tls-cert-file=api.pem", "--tls-private-key-file=api.key",
            f"--etcd-servers={ETCD}", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", "--service-account-key-file=api.key",
            "--service-account-signing-key-file=api.key", "--service-cluster-ip-range=10.78.0.0/24",
            # No kubelet reports that a node is ready.
            "--disable-admission-plugins=TaintNodesByCondition", *options,
        )
        eventually("the API server is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)

    def start_controllers(self):
        options = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"]
        self.servers.start("scheduler", "kube-scheduler", *options)
        self.servers.start(
            "controllers", "kube-controller-manager", *options, "--flex-volume-plugin-dir=flex",
            "--controllers=statefulset,job,cronjob,disruption,serviceaccount,endpointslice,garbagecollector,"
            "persistentvolume-binder,pvc-protection",
        )

    def request(self, method, path, body=None):
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        connection = HTTPSConnection("127.0.0.1", 6443, context=self.tls, timeout=90)
        try:
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            answer = json.load(response)
        finally:
            connection.close()
        if response.status >= 400:
            raise ApiError(answer)
        return answer

    def get(self, path):
        return self.request("GET", f"{CORE}/{path}")
