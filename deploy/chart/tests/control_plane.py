"""The real control plane of Kubernetes, with six machines in three zones, and a client of its API."""
import http.client
import json
import os
import socket
import ssl
import subprocess

from network import HOST
from support import certify, run, spawn, until

TOKEN = "administrator"
CONTROLLERS = "statefulset,job,endpointslice,disruption,serviceaccount,root-ca-cert-publisher,garbagecollector"
# The kubelet of the test creates volumes itself.
SCHEDULER = """
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: %s}
leaderElection: {leaderElect: false}
profiles:
  - plugins:
      multiPoint:
        disabled: [{name: VolumeBinding}, {name: VolumeZone}, {name: VolumeRestrictions}, {name: NodeVolumeLimits}]
"""
SERVICE_MONITORS = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True,
                      "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]}}


class ControlPlane:
    def __init__(self, scratch):
        self.folder = folder = scratch / "control-plane"
        folder.mkdir()
        run("mount", "-t", "tmpfs", "tmpfs", folder)
        certify(folder, [f"IP:{HOST}"])
        self.tls = ssl.create_default_context(cafile=folder / "ca.crt")
        (folder / "tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
        config = folder / "kubeconfig"
        config.touch(0o600)
        config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://{HOST}:6443", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        (folder / "scheduler").write_text(SCHEDULER % config)
        os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=str(folder / "cache"))

        self.start("etcd", "--data-dir=etcd-data")
        until("etcd listens", lambda: not socket.create_connection(("127.0.0.1", 2379)).close())
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={HOST}",
                   "--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key", "--token-auth-file=tokens",
                   "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
                   "--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=tls.crt",
                   "--service-account-signing-key-file=tls.key", "--disable-admission-plugins=TaintNodesByCondition",
                   "--feature-gates=PodTopologyLabelsAdmission=true")
        until("the API server is ready", lambda: self.open("GET", "/readyz").status == 200)
        self.start("kube-controller-manager", f"--kubeconfig={config}", f"--controllers={CONTROLLERS}",
                   "--leader-elect=false", "--secure-port=0", "--root-ca-file=ca.crt")
        self.start("kube-scheduler", "--config=scheduler", "--secure-port=0")
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITORS)
        for number in range(6):
            name = f"machine-{number}"
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number // 2}"}
            self.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels},
                                                "status": {"capacity": {"cpu": "64", "memory": "256Gi", "pods": "110"}}})

    def start(self, program, *options):
        log = self.folder / f"{program}.log"

        def supervise():
            with open(log, "wb") as output:
                subprocess.run([program, *options], cwd=self.folder, stdout=output, stderr=output, check=False)
            raise AssertionError(f"{program} has ended:\n{log.read_text()[-3000:]}")

        spawn(supervise)

    def open(self, method, path, body=None):
        connection = http.client.HTTPSConnection(HOST, 6443, context=self.tls)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection.request(method, path, body and json.dumps(body),
                           {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind, "Connection": "close"})
        return connection.getresponse()

    def call(self, method, path, body=None):
        with self.open(method, path, body) as reply:
            content = json.load(reply)
        assert reply.status < 300, f"{method} {path}: {reply.status} {content.get('message')}"
        return content

    def watch(self, path, on_change=lambda resource: None):
        """Returns a dictionary that always has the resources of this kind, by namespace and name."""
        resources = {}

        def follow():
            version = "0"
            # The server ends a watch that is read too slowly.
            while True:
                for line in self.open("GET", f"{path}?watch=true&resourceVersion={version}"):
                    event = json.loads(line)
                    resource = event["object"]
                    assert event["type"] != "ERROR", f"the watch of {path} failed: {resource}"
                    version = resource["metadata"]["resourceVersion"]
                    key = resource["metadata"].get("namespace"), resource["metadata"]["name"]
                    if event["type"] == "DELETED":
                        del resources[key]
                    else:
                        resources[key] = resource
                    on_change(resource)

        spawn(follow)
        return resources
