"""A release of the chart in a namespace of its own, and what an operator does with it."""
import base64
import contextlib
import json
import ssl
import time

from clients import Client, Writer
from support import CHART, TIMEOUT, certify, run, until

NAME = "kv-aryavarth"
# Only to save time.
QUICK = ["--set", "minReadySeconds=1,readinessProbe.periodSeconds=1,readinessProbe.failureThreshold=6,startupProbe.periodSeconds=1"]


class Release:
    def __init__(self, namespace, api, kubelet, scratch):
        self.namespace, self.api, self.kubelet = namespace, api, kubelet
        self.certificates = scratch / f"certificates-{namespace}"
        self.tls, self.writers = None, []

    def play(self, scenario):
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": labels}})
        try:
            scenario(self)
        finally:
            for writer in self.writers:
                writer.stop()
        for writer in self.writers:
            assert not (lost := writer.lost_writes()), f"the writer {writer.tag} has lost the writes {lost}"
        incidents = [incident for pod in self.all_pods() for container in pod.containers for incident in container.incidents]
        assert not incidents, incidents

    def logs(self):
        return "\n".join(f"--- {pod.name}\n" + "\n".join(pod.log.read_text(errors="replace").splitlines()[-25:])
                         for pod in self.all_pods())

    # --- Helm and Kubernetes ---

    def helm(self, *words, waits=True):
        return run("helm", "--namespace", self.namespace, *words, *["--wait"] * waits, f"--timeout={TIMEOUT}s")

    def install(self, example, values=None):
        others = [word for name, value in (values or {}).items() for word in ("--set-json", f"{name}={json.dumps(value)}")]
        return self.helm("install", "kv", CHART, "--values", CHART / "examples" / f"{example}.yaml", *QUICK, *others)

    def uninstall_with_volumes(self):
        pods = list(self.pods().values())
        self.helm("uninstall", "kv", waits=False)
        until("all pods have ended", lambda: all(pod.has_ended for pod in pods))
        for pod in pods:
            pod.volumes["data"].rename(pod.volumes["data"].with_name(f"lost-{pod.uid}"))

    def upgrade(self, values, waits=True):
        return self.helm("upgrade", "kv", CHART, "--reuse-values", "--set", values, waits=waits)

    def resource(self, path, group="api/v1"):
        return f"/{group}/namespaces/{self.namespace}/{path}"

    def put_secret(self, name, data):
        secret = {"metadata": {"name": name}, "stringData": data}
        exists = (self.namespace, name) in self.kubelet.sources["secret"]
        self.api.call(*(("PUT", self.resource(f"secrets/{name}")) if exists else ("POST", self.resource("secrets"))), secret)

    def generated_password(self):
        return base64.b64decode(self.api.call("GET", self.resource(f"secrets/{NAME}"))["data"]["redis-password"]).decode()

    def issue_certificate(self):
        """Creates or renews the secret `kv-tls`, with the names that docs/kubernetes.md lists. Returns the certificate."""
        certify(self.certificates, [f"DNS:{self.host(name)}" for name in (NAME, f"{NAME}-sentinel", f"*.{NAME}-headless")])
        files = {name: (self.certificates / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
        self.put_secret("kv-tls", files)
        self.tls = self.tls or ssl.create_default_context(cadata=files["ca.crt"])
        return ssl.PEM_cert_to_DER_cert(files["tls.crt"])

    def all_pods(self):
        return [pod for pod in list(self.kubelet.pods.values()) if pod.namespace == self.namespace]

    def pods(self):
        """The running pods of the servers, by name."""
        return {pod.name: pod for pod in self.all_pods() if not pod.has_ended and "hostname" in pod.spec}

    def lose(self, name, with_volume=False):
        pod = self.pods()[name]
        pod.lose()
        # The controller creates the next pod when this one has ended.
        if with_volume:
            volume = pod.volumes["data"]
            volume.rename(volume.with_name(f"lost-{pod.uid}"))
        until(f"{name} is replaced", lambda: self.pods().get(name, pod) is not pod)

    @contextlib.contextmanager
    def down(self, *names):
        """The pods are lost, and their successors do not start."""
        keys = {(self.namespace, name) for name in names}
        self.kubelet.stalled.update(keys)
        for name in names:
            self.lose(name)
        yield
        self.kubelet.stalled.difference_update(keys)

    # --- the servers ---

    def host(self, name):
        return f"{name}.{self.namespace}.svc.cluster.local"

    def client(self, login, name=NAME):
        return Client(lambda: (self.host(name), 6379), login, self.tls)

    def operate(self, *words):
        """Runs `aryavarth cluster` in the first pod."""
        done = self.pods()[f"{NAME}-0"].containers[0].execute("/chart/aryavarth", "cluster", *words, "--json")
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def status(self):
        return self.operate("status")

    def await_nodes(self, count):
        """Waits until the cluster consists of exactly these pods, and has all its copies. Returns its status."""
        names = {f"{NAME}-{number}" for number in range(count)}

        def complete():
            pods = self.pods()
            assert set(pods) == names and all(pod.reported == ("Running", True) for pod in pods.values()), "pods not ready"
            status = self.status()
            nodes = sorted((pod_of(node), node["state"], node["sight"]) for node in status["nodes"])
            assert nodes == sorted((name, "active", "reachable") for name in names), nodes
            assert status["state"] == "ok" and not status["moves"], status
            return status

        return until(f"the cluster has {count} nodes", complete)

    def write(self, **clients):
        # The services learn of ready pods later than Helm does.
        for client in clients.values():
            until("the service answers", lambda: client.ask("PING"))
        self.writers += [Writer(tag, client) for tag, client in clients.items()]

    @contextlib.contextmanager
    def step(self, name, allows_errors=False):
        """The writers must make progress before and after the step, and see no error in between."""
        begun = time.monotonic()
        for writer in self.writers:
            writer.await_progress()
        yield
        for writer in self.writers:
            writer.await_progress()
        errors = [error for writer in self.writers for error in writer.errors]
        assert allows_errors or not errors, f"{name}: {len(errors)} errors of clients, first {errors[:5]}"
        for writer in self.writers:
            writer.errors.clear()
        print(f"        {self.namespace}: {name} ({time.monotonic() - begun:.0f} s, {len(errors)} errors)", flush=True)


def pod_of(node):
    return node["client"].partition(".")[0]
