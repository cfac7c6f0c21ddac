"""What a kubelet does for one pod: its network, volumes, containers, probes and status."""

import base64
import os
import signal
import threading
import time
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException

from container import Container
from control_plane import CORE, ApiError
from processes import run

GATEWAY = "10.77.0.1"


def now():
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def http_status(address, port, path, timeout):
    connection = HTTPConnection(address, port, timeout=timeout)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


class Probe:
    """The verdict is None until a threshold is reached, and True if the container has no such probe."""

    def __init__(self, address, container, kind):
        self.address, self.container, self.spec = address, container, container.get(kind)
        self.verdict = None if self.spec else True
        self.results = []
        self.due = 0

    def check(self):
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            request = self.spec["httpGet"]
            (port,) = (it["containerPort"] for it in self.container["ports"] if it["name"] == request["port"])
            passed = http_status(self.address, port, request["path"], self.spec["timeoutSeconds"]) == 200
            self.results.append(passed)
            threshold = self.spec["successThreshold" if passed else "failureThreshold"]
            if self.results[-threshold:].count(passed) == threshold:
                self.verdict = passed
        return self.verdict


class Pod(threading.Thread):
    def __init__(self, nodes, manifest, number):
        super().__init__(name=manifest["metadata"]["name"], daemon=True)
        self.nodes, self.api, self.spec, self.uid = nodes, nodes.api, manifest["spec"], manifest["metadata"]["uid"]
        # No address is used twice, so a pod that returns has a new one.
        self.link, self.address = f"pod{number}", f"10.77.0.{number}"
        self.directory = nodes.directory / f"{number:03}-{self.name}"
        self.deleted = threading.Event()
        self.ready = False
        self.restarts = 0
        self.exit_codes = {}
        self.container = None

    def run(self):
        self.connect()
        self.volumes = {volume["name"]: self.prepare(volume) for volume in self.spec["volumes"]}
        self.report("Pending")
        (main,) = self.spec["containers"]
        succeeded = all(self.run_container(it, "Pending") for it in self.spec.get("initContainers", []))
        succeeded = succeeded and self.run_container(main, "Running")
        run("ip", "link", "delete", self.link)
        run("ip", "netns", "delete", self.link)
        self.report("Succeeded" if succeeded else "Failed")

    def connect(self):
        run("ip", "-batch", "-", stdin=f"""netns add {self.link}
            link add {self.link} type veth peer name eth0 netns {self.link}
            link set {self.link} master pods up\n""")
        run("ip", "-netns", self.link, "-batch", "-", stdin=f"""link set lo up
            address add {self.address}/24 dev eth0
            link set eth0 up
            route add default via {GATEWAY}\n""")
        (self.directory / "etc").mkdir(parents=True)
        (self.directory / "address").write_text(self.address)
        (self.directory / "etc/resolv.conf").write_text(
            f"nameserver {GATEWAY}\nsearch keyraft.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        )
        full_name = f"{self.name}.{self.spec['subdomain']}.keyraft.svc.cluster.local" if "subdomain" in self.spec else ""
        (self.directory / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {full_name} {self.name}\n")
        newest = self.directory.with_name(self.name)
        newest.unlink(missing_ok=True)
        newest.symlink_to(self.directory)

    def prepare(self, volume):
        """Returns the directory of a volume, with the group and the modes that fsGroup causes at each mount."""
        path = self.directory / "volumes" / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            path = self.nodes.directory / self.api.get(f"persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
        path.mkdir(parents=True, exist_ok=True)
        if claim or "emptyDir" in volume:
            if not claim:
                path.chmod(0o777)
            run("chmod", "-R", "ug+rwX", path)
            run("find", path, "-type", "d", "-exec", "chmod", "g+s", "{}", "+")
        else:
            projection = volume.get("projected") or volume.get("secret") or volume["configMap"]
            (path / "..data").mkdir()
            for source in projection.get("sources", [volume]):
                for name, content in self.files(source).items():
                    (path / "..data" / name).parent.mkdir(exist_ok=True)
                    if not (link := path / name.split("/")[0]).is_symlink():
                        link.symlink_to(f"..data/{link.name}")
                    (path / name).write_bytes(content)
                    os.chmod(path / name, projection["defaultMode"] | 0o440)
        run("chgrp", "-hR", str(self.spec["securityContext"]["fsGroup"]), path)
        return path

    def files(self, source):
        if reference := source.get("secret"):
            stored = self.api.get(f"secrets/{reference.get('secretName') or reference['name']}")
            files = {key: base64.b64decode(text) for key, text in stored["data"].items()}
        else:
            reference = source["configMap"]
            stored = self.api.get(f"configmaps/{reference['name']}")
            files = {key: text.encode() for key, text in stored["data"].items()}
        return {it["path"]: files[it["key"]] for it in reference["items"]} if "items" in reference else files

    def resolve(self, source):
        if reference := source.get("configMapKeyRef"):
            try:
                return self.files({"configMap": reference})[reference["key"]].decode()
            except ApiError as error:
                assert error.code == 404 and reference["optional"]
                return None
        assert source["fieldRef"]["fieldPath"] == "metadata.name"
        return self.name

    def run_container(self, spec, phase):
        while not self.deleted.is_set():
            self.container = Container(self, spec)
            self.report(phase)
            self.probe(spec, phase)
            self.ready = False
            self.report(phase)
            code = self.exit_codes[spec["name"]] = self.stop_container()
            if self.spec["restartPolicy"] == "Never" or (code == 0 and phase == "Pending") or self.deleted.wait(5):
                return code == 0
            del self.exit_codes[spec["name"]]
            self.restarts += 1
        return False

    def probe(self, spec, phase):
        """Returns when the container has ended, or has to end."""
        startup, self.liveness, readiness = (
            Probe(self.address, spec, f"{kind}Probe") for kind in ("startup", "liveness", "readiness")
        )
        while not self.deleted.wait(0.2) and self.container.process.poll() is None:
            if False in (startup.verdict, self.liveness.verdict):
                return
            if phase == "Running" and self.container.mounted.exists() and (startup.verdict or startup.check()):
                self.liveness.check()
                if bool(readiness.check()) != self.ready:
                    self.ready = not self.ready
                    self.report(phase)

    def stop_container(self):
        self.container.signal(signal.SIGTERM)
        killer = threading.Timer(self.spec["terminationGracePeriodSeconds"], self.container.signal, [signal.SIGKILL])
        killer.start()
        code = self.container.process.wait()
        killer.cancel()
        return code if code >= 0 else 128 - code

    def report(self, phase):
        status = {
            "phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(self.ready), "lastTransitionTime": now()}],
        }
        for kind in ("initContainer", "container"):
            status[f"{kind}Statuses"] = [
                {"name": it["name"], "state": {"terminated": {"exitCode": self.exit_codes[it["name"]], "finishedAt": now()}}}
                for it in self.spec.get(f"{kind}s", []) if it["name"] in self.exit_codes
            ]
        self.nodes.update("PATCH", f"{CORE}/pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": status})

    def log(self, container):
        return (self.directory / f"{container}.log").read_text()
