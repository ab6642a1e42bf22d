"""A stand-in for the kubelets of all machines: volumes, variables, containers, probes, hooks and the status of pods."""
import base64
import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from network import HOST
from support import CHART, run, spawn

# A field of a container that is not listed here would be ignored, so it fails the test.
CONTAINER_FIELDS = set("name image imagePullPolicy command args env ports resources volumeMounts securityContext lifecycle "
                       "startupProbe livenessProbe readinessProbe terminationMessagePath terminationMessagePolicy".split())


def now():
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Kubelet:
    def __init__(self, scratch, programs, network):
        self.scratch, self.network = scratch, network
        self.pods = {}  # by uid, also those that have ended
        self.stalled = set()  # namespaces and names of pods that must not start
        run(CHART.parent / "image", scratch / "image", programs)
        # Like the real image, it has no shell.
        (scratch / "kubectl/bin").mkdir(parents=True)
        shutil.copy(shutil.which("kubectl"), scratch / "kubectl/bin")
        for loader in Path("/").glob("lib*/ld-linux*"):
            (scratch / "kubectl" / loader.parent.name).mkdir(exist_ok=True)
            shutil.copy(loader, scratch / "kubectl" / loader.parent.name)
        self.images = {
            "aryavarth": (scratch / "image", json.loads((scratch / "image.json").read_text())),
            "registry.k8s.io/kubectl": (scratch / "kubectl", {"Env": ["PATH=/bin"], "WorkingDir": "/"})}

    def serve(self, api):
        self.api = api
        self.sources = {"secret": api.watch("/api/v1/secrets"), "configMap": api.watch("/api/v1/configmaps")}
        api.watch("/api/v1/pods", self.note)

    def note(self, manifest):
        uid = manifest["metadata"]["uid"]
        if uid in self.pods:
            self.pods[uid].manifest = manifest
        elif manifest["spec"].get("nodeName"):
            self.pods[uid] = Pod(self, manifest)
            spawn(self.pods[uid].live)

    def claim(self, namespace, name):
        """The directory of a persistent volume claim."""
        return self.scratch / "claims" / namespace / name


class Missing(Exception):
    """A pod waits for a secret or a config map."""


class Pod:
    def __init__(self, kubelet, manifest):
        self.kubelet, self.manifest, self.spec = kubelet, manifest, manifest["spec"]
        self.namespace, self.name, self.uid = (manifest["metadata"][key] for key in ("namespace", "name", "uid"))
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.folder = kubelet.scratch / "pods" / self.uid
        self.folder.mkdir(parents=True)
        self.log = self.folder / "log"
        self.log.touch()
        self.group = self.spec["securityContext"].get("fsGroup", 0)
        self.containers = [Container(self, spec) for spec in self.spec["containers"]]
        self.volumes, self.written, self.reported = {}, {}, None
        self.is_lost = self.has_ended = False

    def is_deleted(self):
        return "deletionTimestamp" in self.manifest["metadata"]

    def can_start(self):
        try:
            self.write_volumes()
            for container in self.containers:
                container.environment()
        except Missing:
            return False
        return (self.namespace, self.name) not in self.kubelet.stalled

    def live(self):
        self.address, self.holder = self.kubelet.network.attach(self.manifest)
        while not self.is_deleted() and not self.can_start():
            time.sleep(0.2)
        if not self.is_deleted():
            for spec in self.spec.get("initContainers", []):
                assert Container(self, spec).start().wait() == 0, f"an init container failed: {self.log.read_text()}"
            threads = [spawn(container.live) for container in self.containers]
            while any(thread.is_alive() for thread in threads):
                self.report("Running")
                # A running pod keeps the files of a secret or a config map that is deleted.
                with contextlib.suppress(Missing):
                    self.write_volumes()
                time.sleep(0.1)
        self.kubelet.network.detach(self.address, self.holder)
        self.report("Succeeded" if all(container.exit_code == 0 for container in self.containers) else "Failed")
        self.has_ended = True
        while not self.is_deleted():
            time.sleep(0.1)
        self.kubelet.api.open("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}).close()

    def lose(self):
        """Kills the pod without hooks or a graceful shutdown, as the failure of its machine does."""
        self.is_lost = True
        for container in self.containers:
            container.signal("KILL")

    def report(self, phase):
        is_ready = phase == "Running" and all(container.is_ready for container in self.containers)
        if self.reported != (phase, is_ready):
            self.reported = phase, is_ready
            status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}],
                      "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now()}]}
            with self.kubelet.api.open("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status}) as reply:
                assert reply.status == 200 or self.is_deleted(), reply.read()

    def field(self, reference):
        if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", reference["fieldPath"]):
            return self.manifest["metadata"]["labels"].get(label[1], "")
        return {"metadata.name": self.name, "metadata.namespace": self.namespace, "status.podIP": self.address}[reference["fieldPath"]]

    def files(self, kind, source):
        """The content of a volume, or of a part of a projected one, by file name."""
        if kind == "projected":
            return {name: content for part in source["sources"] for name, content in self.files(*part.copy().popitem()).items()}
        if kind == "downwardAPI":
            return {item["path"]: self.field(item["fieldRef"]).encode() for item in source["items"]}
        if kind == "serviceAccountToken":
            if not hasattr(self, "token"):
                path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
                self.token = self.kubelet.api.call("POST", path, {"spec": {}})["status"]["token"]
            return {source["path"]: self.token.encode()}
        resource = self.kubelet.sources[kind].get((self.namespace, source.get("secretName") or source["name"]))
        if not resource and not source.get("optional"):
            raise Missing
        decode = base64.b64decode if kind == "secret" else str.encode
        data = {key: decode(value) for key, value in (resource or {}).get("data", {}).items()}
        return {item["path"]: data[item["key"]] for item in source["items"]} if "items" in source else data

    def write_volumes(self):
        for volume in self.spec.get("volumes", []):
            name = volume["name"]
            [(kind, source)] = [item for item in volume.items() if item[0] != "name"]
            if name not in self.volumes:
                is_claim = kind == "persistentVolumeClaim"
                self.volumes[name] = folder = self.kubelet.claim(self.namespace, source["claimName"]) if is_claim else self.folder / name
                folder.mkdir(parents=True, exist_ok=True)
                os.chown(folder, 0, self.group)
                folder.chmod({"emptyDir": 0o2777, "persistentVolumeClaim": 0o2775}.get(kind, 0o755))
            if kind not in ("emptyDir", "persistentVolumeClaim") and (files := self.files(kind, source)) != self.written.get(name):
                self.written[name] = files
                self.replace_files(self.volumes[name], files, source["defaultMode"])

    def replace_files(self, folder, files, mode):
        """All files change at one moment, through the link `..data`."""
        version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
        version.chmod(0o755)
        for name, content in files.items():
            (version / name).write_bytes(content)
            (version / name).chmod(mode)
            os.chown(version / name, 0, self.group)
            if not (folder / name).is_symlink():
                (folder / name).symlink_to(f"..data/{name}")
        (folder / "..new").symlink_to(version.name)
        (folder / "..new").rename(folder / "..data")


class Container:
    def __init__(self, pod, spec):
        assert set(spec) <= CONTAINER_FIELDS, f"not supported: {set(spec) - CONTAINER_FIELDS}"
        self.pod, self.spec = pod, spec
        self.root, self.image = pod.kubelet.images[spec["image"].partition(":")[0]]
        self.id = f"{pod.uid}-{spec['name']}"
        self.crun = ["crun", "--cgroup-manager=disabled", "--root", pod.kubelet.scratch / "crun"]
        self.is_ready, self.exit_code = False, None
        self.incidents = []  # what Kubernetes would report as a warning

    def environment(self):
        variables = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": "6443"}
        for variable in self.spec.get("env", []):
            name, source = variable["name"], variable.get("valueFrom")
            if not source:
                variables[name] = variable.get("value", "")
            elif "fieldRef" in source:
                variables[name] = self.pod.field(source["fieldRef"])
            elif (value := self.pod.files("secret", source["secretKeyRef"]).get(source["secretKeyRef"]["key"])) is not None:
                variables[name] = value.decode()
            elif not source["secretKeyRef"].get("optional"):
                raise Missing
        return self.image["Env"] + [f"{name}={value}" for name, value in variables.items()]

    def start(self):
        security, pod = self.spec["securityContext"], self.pod
        assert security["readOnlyRootFilesystem"] and security["capabilities"] == {"drop": ["ALL"]}, "not supported"
        self.process = {
            "args": self.spec["command"] + self.spec.get("args", []), "env": self.environment(), "cwd": self.image["WorkingDir"],
            "user": {"uid": security["runAsUser"], "gid": security["runAsGroup"], "additionalGids": [pod.group]},
            "capabilities": {"bounding": []}, "noNewPrivileges": True}
        binds = {"/etc/resolv.conf": (pod.kubelet.network.resolver, "ro")}
        for mount in self.spec.get("volumeMounts", []):
            binds[mount["mountPath"]] = pod.volumes[mount["name"]], "ro" if mount["name"] in pod.written else "rw"
        for target in binds:
            # Containers share the root of their image, and would race to create these.
            path = self.root / target.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch() if target == "/etc/resolv.conf" else path.mkdir(exist_ok=True)
        self.bundle = Path(tempfile.mkdtemp(dir=pod.folder))
        (self.bundle / "config.json").write_text(json.dumps({
            "ociVersion": "1.0.0", "process": self.process, "hostname": pod.name, "root": {"path": str(self.root), "readonly": True},
            "mounts": [{"destination": "/proc", "type": "proc", "source": "proc"},
                       {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]},
                       *({"destination": target, "type": "bind", "source": str(source), "options": ["bind", access]}
                         for target, (source, access) in binds.items())],
            "linux": {"namespaces": [{"type": "network", "path": f"/proc/{pod.holder.pid}/ns/net"},
                                     *({"type": kind} for kind in ("pid", "ipc", "uts", "mount"))]}}))
        with open(pod.log, "ab") as log:
            return subprocess.Popen([*self.crun, "run", "--bundle", self.bundle, self.id], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, *command):
        """As `kubectl exec`."""
        with tempfile.NamedTemporaryFile("w", dir=self.bundle) as file:
            json.dump({**self.process, "args": command}, file)
            file.flush()
            return subprocess.run([*self.crun, "exec", "--process", file.name, self.id],
                                  input="", capture_output=True, text=True, check=False)

    def signal(self, name):
        subprocess.run([*self.crun, "kill", self.id, name], capture_output=True, check=False)

    def live(self):
        pod = self.pod
        while True:
            running = self.start()
            spawn(self.probe, running)
            while running.poll() is None and not pod.is_deleted():
                time.sleep(0.1)
            if running.poll() is None:
                self.stop(running)
            self.exit_code, self.is_ready = running.wait(), False
            if pod.is_lost or pod.spec["restartPolicy"] == "Never":
                return
            if self.exit_code != 0 or not pod.is_deleted():
                self.incidents.append(f"{pod.name} ended with code {self.exit_code}")
            if pod.is_deleted():
                return
            time.sleep(2)

    def stop(self, running):
        deadline = threading.Timer(self.pod.spec["terminationGracePeriodSeconds"], self.signal, ["KILL"])
        deadline.start()
        if hook := self.spec.get("lifecycle", {}).get("preStop"):
            done = self.execute(*hook["exec"]["command"])
            with open(self.pod.log, "a") as log:
                print(f"preStop ended with code {done.returncode}: {done.stdout}{done.stderr}", file=log)
        self.signal("TERM")
        running.wait()
        deadline.cancel()

    def probe(self, running):
        def failures(kind):
            """After each probe, whether it has passed, and whether its failures have reached the threshold."""
            probe, count = self.spec[kind], 0
            time.sleep(probe.get("initialDelaySeconds", 0))
            while running.poll() is None:
                count = 0 if self.passes(probe) else count + 1
                yield count == 0, count >= probe["failureThreshold"]
                time.sleep(probe["periodSeconds"])

        def check_health(kind):
            for has_passed, has_failed in failures(kind):
                if has_failed and not self.pod.is_deleted():
                    self.incidents.append(f"the {kind} of {self.pod.name} failed")
                    self.signal("TERM")
                if has_passed and kind == "startupProbe":
                    return

        if "startupProbe" in self.spec:
            check_health("startupProbe")
        if "livenessProbe" in self.spec:
            spawn(check_health, "livenessProbe")
        if "readinessProbe" not in self.spec:
            self.is_ready = True
            return
        for has_passed, has_failed in failures("readinessProbe"):
            self.is_ready = has_passed or (self.is_ready and not has_failed)

    def passes(self, probe):
        [port] = [port["containerPort"] for port in self.spec["ports"] if port["name"] == probe["httpGet"]["port"]]
        connection = http.client.HTTPConnection(self.pod.address, port, timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()
