"""Stands in for the nodes of a cluster: it runs the scheduled pods, provides their volumes, and serves their names."""

import signal
import threading
import time
from collections import deque

from container import Images
from control_plane import CORE, NAMESPACE, ApiError
from pod import GATEWAY, Pod
from processes import run

NODES = 5
# A cluster's name server keeps its answers for a while, so a new pod is first sought at its old address.
DNS_DELAY_SECONDS = 5


class Nodes(threading.Thread):
    def __init__(self, api, servers):
        super().__init__(daemon=True)
        self.api, self.servers = api, servers
        self.directory = servers.directory / "pods"
        self.images = Images(self.directory / "image")
        # Every pod that was ever started, by its uid.
        self.pods = {}
        # Pods with these names are not started, as if their image could not be pulled.
        self.held = set()
        # Pods with these names are not stopped yet, and so stay ready after their deletion.
        self.lingering = set()
        self.stopping = threading.Event()
        self.records = deque()
        self.hosts = self.directory / "hosts"
        self.hosts.touch()
        # Without an address of its own, a bridge changes it when pods come and go.
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
        servers.start(
            "dns", "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/",
            "--bind-interfaces", f"--listen-address={GATEWAY}", f"--addn-hosts={self.hosts}",
        )
        for name in (f"node-{number}" for number in range(NODES)):
            api.request("POST", "/api/v1/nodes", {
                "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                "status": {"capacity": {"cpu": "4", "memory": "8Gi", "pods": "50"}},
            })

    def run(self):
        while not self.stopping.wait(0.5):
            self.provide_volumes()
            self.run_pods()
            self.publish_names()

    def stop(self):
        self.stopping.set()
        self.join()
        for pod in self.pods.values():
            pod.deleted.set()
        for pod in self.pods.values():
            pod.join()
        run("ip", "link", "delete", "pods")

    def started(self, prefix):
        return [pod for pod in list(self.pods.values()) if pod.name.startswith(prefix)]

    def update(self, method, path, body):
        """Sends a change that another one may have overtaken."""
        try:
            self.api.request(method, path, body)
        except ApiError as error:
            if error.code not in (404, 409):
                raise

    def provide_volumes(self):
        """Like most storage classes, it waits for a claim's first pod."""
        volumes = [it for pod in self.api.get("pods")["items"] for it in pod["spec"].get("volumes", [])]
        wanted = {it["persistentVolumeClaim"]["claimName"] for it in volumes if "persistentVolumeClaim" in it}
        for claim in self.api.get("persistentvolumeclaims")["items"]:
            if "volumeName" not in claim["spec"] and claim["metadata"]["name"] in wanted:
                name = f"volume-{claim['metadata']['uid']}"
                self.update("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": {
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "claimRef": {field: claim["metadata"][field] for field in ("namespace", "name", "uid")},
                    "hostPath": {"path": str(self.directory / name)},
                }})

    def run_pods(self):
        for manifest in self.api.get("pods?fieldSelector=spec.nodeName!=")["items"]:
            uid, name = manifest["metadata"]["uid"], manifest["metadata"]["name"]
            pod = self.pods.get(uid)
            if "deletionTimestamp" not in manifest["metadata"]:
                if not pod and name not in self.held:
                    pod = Pod(self, manifest, len(self.pods) + 2)
                    pod.start()
                    self.pods[uid] = pod
            elif pod and pod.is_alive():
                if name not in self.lingering:
                    pod.deleted.set()
            else:
                self.update("DELETE", f"{CORE}/pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})

    def publish_names(self):
        slices = self.api.request("GET", f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")
        # The name of a headless Service has the addresses of all its endpoints.
        lines = sorted(
            f"{endpoint['addresses'][0]} {endpoint['hostname'] + '.' if 'hostname' in endpoint else ''}"
            f"{it['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local\n"
            for it in slices["items"] for endpoint in it["endpoints"] or []
            if endpoint["conditions"]["ready"] and "service.kubernetes.io/headless" in it["metadata"]["labels"]
        )
        self.records.append((time.monotonic() + DNS_DELAY_SECONDS, "".join(lines)))
        while self.records and self.records[0][0] <= time.monotonic():
            _, text = self.records.popleft()
            if text != self.hosts.read_text():
                self.hosts.write_text(text)
                self.servers.running["dns"].send_signal(signal.SIGHUP)
