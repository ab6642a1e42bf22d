"""Checks that need no running cluster."""
import tarfile
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml
from support import CHART, matches, refusal, run

# The oldest version that Chart.yaml allows, and a recent one.
VERSIONS = ["1.28", "1.35"]
# Values that no example has.
RARE_VALUES = """
fullnameOverride: other
clusterDomain: example.org
commonLabels: {team: a}
commonAnnotations: {owner: a}
image: {registry: registry.example.org, digest: "sha256:00", pullSecrets: [pull]}
config: {maxclients: 1000000, zone: a, admin-hosts: [a.example.org]}
extraFlags: [--io-threads, 2]
extraEnvVars: [{name: RUST_BACKTRACE, value: "1"}]
extraVolumes: [{name: backups, emptyDir: {}}]
extraVolumeMounts: [{name: backups, mountPath: /backups}]
service: {type: LoadBalancer, annotations: {a: b}, loadBalancerSourceRanges: [10.0.0.0/8]}
persistence: {storageClass: "-", annotations: {a: b}}
affinity: {nodeAffinity: {}}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}]
nodeSelector: {disk: fast}
tolerations: [{operator: Exists}]
priorityClassName: high
podLabels: {a: b}
podAnnotations: {a: b}
podSecurityContext: {enabled: false}
containerSecurityContext: {enabled: false}
serviceAccount: {name: other, annotations: {a: b}}
pdb: {maxUnavailable: 10%}
networkPolicy: {extraIngress: [{ports: [{port: 9121}]}]}
"""
REFUSED = {
    "replicas=2": "needs at least 3 replicas",
    "replicas=4,replicationFactor=5": "needs at least 5 replicas",
    "architecture=standalone": "has one pod",
    "persistence.enabled=false": "needs persistence.enabled",
    "cluster.shards=4": "needs the architecture cluster",
    "tls.enabled=true": "needs tls.existingSecret",
    "auth.enabled=false,auth.sentinel=true": "need auth.enabled",
    "auth.acl.enabled=true,auth.acl.users[0].username=app": "needs a password",
    "metrics.serviceMonitor.enabled=true": "needs metrics.enabled",
    "restore.until=2026-12-21T10:15:00Z": "needs restore.from",
    "restore.from=s3://a/b,config.backup-to=s3://a/b": "needs another prefix",
    "config.port=7000": "the chart manages this setting",
    "master.persistence.size=1Gi": "master",
}


def rendered_manifests_fit_the_schemas():
    examples = sorted((CHART / "examples").glob("*.yaml"))
    assert examples
    for values in ["{}", RARE_VALUES, *map(Path.read_text, examples)]:
        manifests = [manifest for manifest in yaml.safe_load_all(run("helm", "template", "kv", CHART, "-f", "-", stdin=values)) if manifest]
        assert "StatefulSet" in [manifest["kind"] for manifest in manifests]
        for manifest in manifests:
            # ServiceMonitor is a custom resource, so Kubernetes has no schema for it.
            if manifest["kind"] != "ServiceMonitor":
                for version in VERSIONS:
                    kubernetes_validate.validate(manifest, version, strict=True)


def wrong_values_are_refused():
    for values, reason in REFUSED.items():
        error = refusal(run, "helm", "template", "kv", CHART, "--set", values)
        assert reason in error.partition("failed:")[2], error


def the_network_policy_opens_only_what_is_needed():
    """Checks the rendered policy, because the test cluster does not enforce network policies."""

    def open_ports(labels, values):
        rendered = run("helm", "template", "kv", CHART, "--show-only", "templates/networkpolicy.yaml", "--set", values)
        rules = yaml.safe_load(rendered)["spec"]["ingress"]
        admits = lambda rule: "from" not in rule or any(matches(peer["podSelector"], {"metadata": {"labels": labels}}) for peer in rule["from"])
        return {port["port"] for rule in rules if admits(rule) for port in rule["ports"]}

    closed = "architecture=cluster,networkPolicy.allowExternal=false"
    pods = {manifest["metadata"]["name"]: manifest["spec"]["template"]["metadata"]["labels"]
            for manifest in yaml.safe_load_all(run("helm", "template", "kv", CHART, "--set", f"{closed},restore.from=s3://a/b"))
            if manifest and manifest["kind"] in ("StatefulSet", "Job")}
    assert open_ports({}, closed) == set()
    assert open_ports(pods["kv-aryavarth"], closed) == {6379, 16379}
    for labels in {"kv-aryavarth-client": "true"}, pods["kv-aryavarth-drain"], pods["kv-aryavarth-restore"]:
        assert open_ports(labels, closed) == {6379}, labels
    assert open_ports({}, "replicas=3") == {6379, 6380, 26379}
    assert open_ports({}, "metrics.enabled=true") == {6379, 6380, 9121, 26379}


def the_package_has_no_tests():
    run("helm", "lint", "--strict", CHART)
    with tempfile.TemporaryDirectory() as folder:
        run("helm", "package", CHART, "--destination", folder)
        with tarfile.open(next(Path(folder).iterdir())) as package:
            names = {name.split("/")[1] for name in package.getnames()}
    assert names == {".helmignore", "Chart.yaml", "scripts", "templates", "values.schema.json", "values.yaml"}, names


CHECKS = [rendered_manifests_fit_the_schemas, wrong_values_are_refused, the_network_policy_opens_only_what_is_needed,
          the_package_has_no_tests]
