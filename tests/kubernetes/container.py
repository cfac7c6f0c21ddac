"""Starts a container as process 1 of its own namespaces, with a read-only root and without privileges."""

import os
import re
import shlex
import shutil
from contextlib import suppress
from pathlib import Path

from processes import PROJECT, attempt, run, spawn


class Images:
    """keyraft's image has the program, the module and their libraries. Any other image is this machine's /usr."""

    def __init__(self, directory):
        self.usr = directory / "usr"
        binaries = Path(os.environ["BINARIES"])
        program, module = binaries / "keyraft", binaries / "libkeyraft_pkcs11.so"
        files = {"bin/keyraft": program, f"lib/keyraft/modules/glibc/{module.name}": module}
        for library in re.findall(r"(/\S+) \(0x", run("ldd", program)):
            files[library.removeprefix("/usr").lstrip("/")] = library
        for path, source in files.items():
            (self.usr / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, self.usr / path)
        self.variables = dict(re.findall(r"'ENV (\w+)=(\S+)'", (PROJECT / "packaging/build-image.sh").read_text()))

    def find(self, image):
        """Returns the image's /usr, its entry point and its variables."""
        if "/keyraft:" in image:
            return self.usr, ["/usr/bin/keyraft"], dict(self.variables)
        return Path("/usr"), [], {"PATH": "/usr/bin"}


class Container:
    def __init__(self, pod, spec):
        usr, entry_point, variables = pod.nodes.images.find(spec["image"])

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)

        for entry in spec.get("env", []):
            value = expand(entry["value"]) if "value" in entry else pod.resolve(entry["valueFrom"])
            if value is not None:
                variables[entry["name"]] = value
        command = [expand(word) for word in spec.get("command", entry_point) + spec.get("args", [])]

        root = pod.directory / "root"
        mounts = [(usr, "/usr", True), (pod.directory / "etc", "/etc", True), ("/dev", "/dev", True)]
        mounts += [(pod.volumes[it["name"]], it["mountPath"], it.get("readOnly")) for it in spec["volumeMounts"]]
        user = pod.spec["securityContext"]
        enter = [
            "setpriv", "--no-new-privs", "env", "-i", *(f"{name}={value}" for name, value in variables.items()),
            shutil.which("chroot"), f"--userspec={user['runAsUser']}:{user.get('runAsGroup', 0)}",
            f"--groups={user['fsGroup']}", str(root),
        ]
        steps = [
            ["hostname", pod.name],
            ["mount", "--mkdir", "-t", "tmpfs", "-o", "mode=755", "root", root],
            ["ln", "-s", "usr/bin", "usr/lib", "usr/lib64", root],
            ["mount", "--mkdir", "-t", "proc", "proc", root / "proc"],
            *(["mount", "--mkdir", "-o", "bind,ro" if read_only else "bind", source, f"{root}{path}"]
              for source, path, read_only in mounts),
            ["mount", "-o", "remount,ro", root],
            ["touch", pod.directory / "mounted"],
            ["exec", *enter, *command],
        ]
        self.mounted = pod.directory / "mounted"
        self.mounted.unlink(missing_ok=True)
        self.process = spawn(
            pod.directory / f"{spec['name']}.log",
            "nsenter", f"--net=/run/netns/{pod.link}", "unshare", "--mount", "--uts", "--pid", "--fork",
            "sh", "-ec", "\n".join(shlex.join(map(str, step)) for step in steps),
        )
        # manual.sh uses this in place of `kubectl exec`.
        (pod.directory / "exec").write_text(
            f'exec nsenter --target {self.process.pid} --mount --net --uts '
            f'--pid=/proc/{self.process.pid}/ns/pid_for_children {shlex.join(enter)} "$@"\n'
        )

    def signal(self, number):
        with suppress(ProcessLookupError):
            for child in attempt("ps", "-o", "pid=", "--ppid", str(self.process.pid)).stdout.split():
                os.kill(int(child), number)
