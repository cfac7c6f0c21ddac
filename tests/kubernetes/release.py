"""The installed chart, as an administrator sees it."""

import json
from contextlib import contextmanager
from pathlib import Path

import yaml
from control_plane import CORE, ApiError
from manual import blocks
from processes import CHART, attempt, eventually, refusal, run

UPGRADE = ("helm", "upgrade", "keyraft", CHART, "--wait", "--reset-then-reuse-values")


class Release:
    def __init__(self, nodes):
        self.nodes, self.api = nodes, nodes.api

    def pod(self, prefix):
        """The newest pod whose name begins like this."""
        return self.nodes.started(prefix)[-1]

    def uids(self):
        return {self.pod(f"keyraft-{number}").uid for number in range(3)}

    def keyraft(self, *arguments, at=0):
        return run("sh", f"pods/keyraft-{at}/exec", "keyraft", *arguments)

    def members(self):
        return {it["name"]: it["member"] for it in json.loads(self.keyraft("--json", "member", "list"))}

    def public_key(self, at=0):
        return self.keyraft("key", "show", "web", "--partition=tls", "--pem", at=at)

    def ready(self):
        pods = self.api.get("pods?labelSelector=app.kubernetes.io/component=member")["items"]
        return [
            pod["metadata"]["name"] for pod in pods for it in pod["status"].get("conditions", [])
            if (it["type"], it["status"]) == ("Ready", "True")
        ]

    def expect_group(self, size):
        """Each pod is a member with the first key, and no other member or member's client is left."""
        names = [f"keyraft-{number}" for number in range(size)]
        eventually(f"{size} pods are ready", lambda: self.ready() == names)
        status = ("sh", "pods/keyraft-0/exec", "keyraft", "status")
        eventually("the status is OK", lambda: attempt(*status).stdout.startswith(f"OK: {size} of {size} members"))
        members = self.members()
        assert sorted(members) == names
        assert {self.public_key(at) for at in range(size)} == {Path("web.pem").read_text()}
        clients = {word for word in self.keyraft("client", "list").split() if word.startswith("keyraft-")}
        assert clients == {f"{name}-{member}" for name, member in members.items()}, (clients, members)

    def evict(self, name):
        try:
            self.api.request("POST", f"{CORE}/pods/{name}/eviction", {
                "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name},
            })
        except ApiError as error:
            assert "disruption budget" in str(error)
            return False
        return True

    def delete_pods(self, *names):
        """kubectl itself may take a pod's successor for that pod, and wait for ever."""
        def uids():
            return {pod["metadata"]["uid"] for pod in self.api.get("pods")["items"] if pod["metadata"]["name"] in names}

        deleted = uids()
        run("kubectl", "delete", "pod", "--wait=false", *names)
        eventually("the pods are deleted", lambda: not deleted & uids())

    def lose_volumes(self, *names):
        with self.holding(*names):
            run("kubectl", "delete", "pvc", "--wait=false", *(f"data-{name}" for name in names))
            self.delete_pods(*names)

    def expect_no_new_group(self):
        """All pods are empty and have found each other."""
        def waits(pod):
            return pod.is_alive() and pod.container and "--create-now" in pod.log("keyraft")

        eventually("the first pod waits for a request", lambda: self.ready() or waits(self.pod("keyraft-0")))
        assert not self.ready()

    def lose_quorum_of_volumes(self, *names):
        """The new pods must form no group, and an upgrade must not report success."""
        self.lose_volumes(*names)

        def waits(pod):
            return pod.is_alive() and pod.container and "KR1313" in pod.log("keyraft")

        eventually("the empty members wait", lambda: all(waits(self.pod(name)) for name in names))
        assert "keyraft-apply" in refusal(*UPGRADE, "--wait=false", "--set=jobs.deadlineSeconds=40")
        assert self.pod("keyraft-apply").exit_codes.get("enroll") != 0
        assert not self.ready()

    @contextmanager
    def holding(self, *names):
        self.nodes.held.update(names)
        try:
            yield
        finally:
            self.nodes.held.clear()

    def start_application(self, script, *arguments):
        """Runs a script of this directory in the manual's application pod."""
        manifest = yaml.safe_load(blocks("how-to/kubernetes", "Connect an application", "yaml"))
        manifest["spec"] |= {"restartPolicy": "Never", "automountServiceAccountToken": False}
        manifest["spec"]["containers"][0]["command"] = ["python3", "-c", Path(__file__).with_name(script).read_text(), *arguments]
        uid = self.api.request("POST", f"{CORE}/pods", manifest)["metadata"]["uid"]
        return eventually("the application is scheduled", lambda: self.nodes.pods.get(uid))

    def post(self, authority, token, path, **body):
        """Sends a request from a pod to the Service of the HTTP port, and returns the data of the answer."""
        pod = self.start_application("http_client.py", authority, token, path, json.dumps(body))
        eventually("the request has ended", lambda: not pod.is_alive())
        run("kubectl", "delete", "pod", "web")
        assert pod.exit_codes["web"] == 0, pod.log("web")
        return json.loads(pod.log("web"))["data"]

    @contextmanager
    def load(self):
        """Runs an application that ends at its first failed call."""
        pod = self.start_application("signer.py")

        def signatures():
            assert pod.is_alive(), [log.read_text()[-2000:] for log in pod.directory.glob("*.log")]
            return pod.log("web").split() if pod.ready else []

        try:
            eventually("the application signs", lambda: len(signatures()) > 50)
            yield
            before = len(signatures())
            eventually("the application still signs", lambda: len(signatures()) > before + 50)
            verify(signatures()[before])
        finally:
            run("kubectl", "delete", "pod", "web")
        assert pod.exit_codes["web"] == 0


def verify(signature):
    Path("signature.cnf").write_text(f"asn1=SEQUENCE:it\n[it]\nr=INTEGER:0x{signature[:64]}\ns=INTEGER:0x{signature[64:]}\n")
    run("openssl", "asn1parse", "-genconf", "signature.cnf", "-out", "signature")
    run("openssl", "dgst", "-sha256", "-verify", "web.pem", "-signature", "signature", stdin="message")
