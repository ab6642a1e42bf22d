"""A release of the chart in a namespace of its own, and what an operator does with it."""
import base64
import contextlib
import json
import ssl
import subprocess
import time
from pathlib import Path

from clients import Client, Writer
from kubernetes import Pod
from support import CHART, TIMEOUT, certify, run, until

NAME = "kv-aryavarth"
# These values speed up the tests and let all pods fit on one node.
QUICK = ["--set", "minReadySeconds=1,readinessProbe.periodSeconds=1,readinessProbe.failureThreshold=6,startupProbe.periodSeconds=1",
         "--set", "resources.requests.cpu=50m,resources.requests.memory=64Mi,leaderService.resources.requests.cpu=50m",
         "--set", "podAntiAffinityPreset=soft,persistence.storageClass=local"]


class Release:
    def __init__(self, namespace, api, scratch):
        self.namespace, self.api = namespace, api
        self.certificates = scratch / f"certificates-{namespace}"
        self.tls, self.writers = None, []
        # The pods that a scenario has killed, or has given wrong values.
        self.harmed = set()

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
        assert not (incidents := self.incidents()), incidents

    def incidents(self):
        """Restarts of containers and failed `preStop` hooks that the scenario has not caused."""
        events = [event for event in self.list("events") if event["involvedObject"].get("uid") not in self.harmed]
        return [f"{event['involvedObject']['name']}: {event['message']}" for event in events
                if event["reason"] in ("BackOff", "FailedPreStopHook") or (event["reason"] == "Started" and event["count"] > 1)]

    def logs(self):
        files = sorted(Path("/var/log/pods").glob(f"{self.namespace}_*/*/*.log"))
        warnings = [f"{event['involvedObject']['name']}: {event['message']}" for event in self.list("events") if event["type"] == "Warning"]
        return "\n".join([line for file in files for line in [f"--- {file}", *file.read_text(errors="replace").splitlines()[-20:]]]
                         + ["--- warnings", *warnings[-20:]])

    def remove(self):
        self.api.call("DELETE", f"/api/v1/namespaces/{self.namespace}")

    # --- Helm and Kubernetes ---

    def helm(self, *words, waits=True):
        return run("helm", "--namespace", self.namespace, *words, *["--wait"] * waits, f"--timeout={TIMEOUT}s")

    def install(self, example, values=None, *options, waits=True):
        """Without an example, the defaults of the chart apply."""
        file = ["--values", CHART / "examples" / f"{example}.yaml"] if example else []
        others = [word for key, value in (values or {}).items() for word in ("--set-json", f"{key}={json.dumps(value)}")]
        return self.helm("install", "kv", CHART, *file, *QUICK, *others, *options, waits=waits)

    def uninstall(self):
        self.helm("uninstall", "kv", waits=False)
        until("all pods have ended", lambda: not self.pods())

    def upgrade(self, values, waits=True):
        return self.helm("upgrade", "kv", CHART, "--reuse-values", "--set", values, waits=waits)

    def resource(self, path, group="api/v1"):
        return f"/{group}/namespaces/{self.namespace}/{path}"

    def list(self, kind, group="api/v1"):
        return self.api.call("GET", self.resource(kind, group))["items"]

    def endpoints(self, service):
        """The ready endpoints of a service, each with its ports by name."""
        slices = self.list(f"endpointslices?labelSelector=kubernetes.io/service-name={service}", "apis/discovery.k8s.io/v1")
        return [(endpoint, {port["name"]: port["port"] for port in part["ports"] or []})
                for part in slices for endpoint in part["endpoints"] or [] if endpoint["conditions"]["ready"]]

    def put_secret(self, name, data):
        secret = {"metadata": {"name": name}, "stringData": data}
        exists = any(it["metadata"]["name"] == name for it in self.list("secrets"))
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

    def pods(self):
        """The pods of the servers, by name."""
        return {pod.name: pod for pod in map(Pod, self.list("pods")) if pod.is_server}

    def uids(self):
        return {name: pod.uid for name, pod in self.pods().items()}

    def delete_claim(self, pod):
        self.api.call("DELETE", self.resource(f"persistentvolumeclaims/data-{pod}"))

    def lose(self, *names, with_volume=False):
        """Ends pods without a graceful shutdown, and waits for their successors."""
        pods = [self.pods()[name] for name in names]
        self.harmed.update(pod.uid for pod in pods)
        # The kubelet would restart the containers of a pod that is not deleted yet.
        for pod in pods:
            pod.signal("SIGSTOP")
        for pod in pods:
            if with_volume:
                self.delete_claim(pod.name)
            self.api.call("DELETE", self.resource(f"pods/{pod.name}"))
            pod.signal("SIGKILL")
        for pod in pods:
            until(f"{pod.name} is replaced", lambda: self.uids().get(pod.name, pod.uid) != pod.uid)

    @contextlib.contextmanager
    def down(self, *names):
        """Kills the pods, and prevents their replacements from mounting the volumes."""
        claims = [self.api.call("GET", self.resource(f"persistentvolumeclaims/data-{name}")) for name in names]
        folders = [Path("/var/lib/volumes", claim["spec"]["volumeName"]) for claim in claims]
        for folder in folders:
            folder.rename(folder.with_suffix(".away"))
        self.lose(*names)
        yield
        for folder in folders:
            folder.with_suffix(".away").rename(folder)

    def execute(self, pod, *command):
        return subprocess.run(["kubectl", "--namespace", self.namespace, "exec", pod, "--", *command],
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def log(self, pod):
        return run("kubectl", "--namespace", self.namespace, "logs", pod)

    # --- the servers ---

    def host(self, name):
        return f"{name}.{self.namespace}.svc.cluster.local"

    def client(self, login, name=NAME):
        return Client(lambda: (self.host(name), 6379), login, self.tls)

    def operate(self, *words):
        """Runs `aryavarth cluster` in the first pod."""
        done = self.execute(f"{NAME}-0", "/chart/aryavarth", "cluster", *words, "--json")
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def status(self):
        return self.operate("status")

    def await_nodes(self, count):
        """Waits until the cluster consists of exactly these pods, and has all its copies. Returns its status."""
        names = {f"{NAME}-{number}" for number in range(count)}

        def complete():
            pods = self.pods()
            assert set(pods) == names and all(pod.is_ready for pod in pods.values()), "pods not ready"
            status = self.status()
            nodes = sorted((pod_of(node), node["state"], node["sight"]) for node in status["nodes"])
            assert nodes == sorted((name, "active", "reachable") for name in names), nodes
            assert status["state"] == "ok" and not status["moves"], status
            return status

        return until(f"the cluster has {count} nodes", complete)

    def await_unreachable(self):
        until("the cluster misses a node", lambda: any(node["sight"] != "reachable" for node in self.status()["nodes"]))

    def ask(self, login, *command):
        return until("the service answers", lambda: [self.client(login).ask(*command)])[0]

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
