"""A client of the node that `tests/node` has started: its API, its images and its processes."""
import hashlib
import http.client
import json
import os
import shutil
import ssl
import urllib.parse
from pathlib import Path

import yaml
from support import CHART, run

PREVIOUS_TAG = "previous"
SERVICE_MONITORS = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True,
                      "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]}}


class Kubernetes:
    def __init__(self):
        config = yaml.safe_load(Path(os.environ["KUBECONFIG"]).read_text())
        cluster = config["clusters"][0]["cluster"]
        self.server, self.token = urllib.parse.urlparse(cluster["server"]), config["users"][0]["user"]["token"]
        self.tls = ssl.create_default_context(cafile=cluster["certificate-authority"])

    def call(self, method, path, body=None):
        connection = http.client.HTTPSConnection(self.server.netloc, context=self.tls)
        connection.request(method, path, body and json.dumps(body),
                           {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json", "Connection": "close"})
        with connection.getresponse() as reply:
            content = json.load(reply)
        assert reply.status < 300, f"{method} {path}: {reply.status} {content.get('message')}"
        return content

    def prepare(self, scratch):
        """Adds what the scenarios need. The current image stays as `deploy/image` has named it."""
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITORS)
        import_previous(scratch)
        import_kubectl(scratch / "kubectl")


def import_image(folder):
    run("tar", "-C", folder, "-cf", f"{folder}.tar", *os.listdir(folder))
    run("ctr", "-n", "k8s.io", "images", "import", f"{folder}.tar")


def import_previous(scratch):
    """Imports the current image under a different tag."""
    shutil.unpack_archive(scratch / "current.tar", scratch / "previous")
    path = scratch / "previous/index.json"
    index = json.loads(path.read_text())
    index["manifests"][0]["annotations"] = {"io.containerd.image.name": f"docker.io/library/aryavarth:{PREVIOUS_TAG}"}
    path.write_text(json.dumps(index))
    import_image(scratch / "previous")


def import_kubectl(folder):
    """Imports an image that contains only kubectl, like the official one."""
    (folder / "root/bin").mkdir(parents=True)
    shutil.copy(shutil.which("kubectl"), folder / "root/bin")
    # The build of conda-forge needs the loader, though no library.
    run("cp", "--parents", "--dereference", *Path("/").glob("lib*/ld-linux-*"), folder / "root")
    run("tar", "-C", folder / "root", "--remove-files", "-cf", folder / "layer.tar", ".")
    digest = hashlib.sha256((folder / "layer.tar").read_bytes()).hexdigest()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    (folder / "config.json").write_text(json.dumps({
        "architecture": architecture, "os": "linux", "config": {"Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]}}))
    name = yaml.safe_load((CHART / "values.yaml").read_text())["leaderService"]["image"]
    (folder / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]))
    import_image(folder)


class Pod:
    """A snapshot of a pod's state."""

    def __init__(self, resource):
        metadata, status = resource["metadata"], resource["status"]
        self.name, self.uid, self.address = metadata["name"], metadata["uid"], status.get("podIP")
        self.is_server = metadata["labels"].get("app.kubernetes.io/component") == "server"
        self.containers = {it["name"]: it for it in status.get("initContainerStatuses", []) + status.get("containerStatuses", [])}
        conditions = {it["type"]: it["status"] for it in status.get("conditions", [])}
        self.is_ready = conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata

    def last_words(self, container):
        """The termination message, which `kubectl describe pod` shows."""
        states = (self.containers.get(container, {}).get(state, {}) for state in ("state", "lastState"))
        return "".join(state.get("terminated", {}).get("message", "") for state in states)

    def signal(self, name):
        """Sends a signal to all processes, without the kubelet."""
        for container in self.containers.values():
            if "running" in container["state"]:
                run("ctr", "-n", "k8s.io", "tasks", "kill", "--all", "--signal", name, container["containerID"].partition("://")[2])
