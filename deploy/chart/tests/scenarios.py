"""What an operator does with each architecture. The scenarios run at the same time."""
import http.client
import time
import urllib.request

from clients import Client, Connection, ErrorReply, through_sentinel
from release import NAME, pod_of
from support import matches, refusal, run, until


def error_of(client, *command):
    try:
        return f"no error, but {client.ask(*command)}"
    except ErrorReply as error:
        return str(error)


def roll(release, login):
    """An upgrade must replace each pod, and apply the new setting."""
    before = release.pods()
    release.upgrade("config.maxclients=777")
    after = release.pods()
    assert all(after[name] is not pod for name, pod in before.items()), "a pod was not replaced"
    client = release.client(login, f"{NAME}-0.{NAME}-headless")
    assert until("the pod answers", lambda: client.ask("CONFIG", "GET", "maxclients")) == ["maxclients", "777"]


def scale(release, count):
    """Scaling must restart no pod, and leave no node behind."""
    before = release.pods()
    release.upgrade(f"replicas={count}")
    status = release.await_nodes(count)
    assert all(before.get(name, pod) is pod for name, pod in release.pods().items()), "a pod was restarted"
    return status


def leader(status):
    [shard] = [shard for shard in status["shards"] if shard["shard"] == 1]
    return next(pod_of(node) for node in status["nodes"] if node["id"] == shard["leader"])


def restored(release):
    """The backups of a replicated server are in a shared volume. A new cluster starts with one of their moments."""
    shared = {"extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
              "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}], "auth.password": "secret"}
    release.put_secret("kv-s3", {"AWS_ACCESS_KEY_ID": "unused", "AWS_SECRET_ACCESS_KEY": "unused"})
    release.install("restored", {**shared, "architecture": "replication", "restore.from": "", "restore.until": "",
                                 "config.backup-to": "file:///backups", "config.backup-lag": "1s"})
    client, first = release.client(["secret"]), release.pods()[f"{NAME}-0"].containers[0]

    def restorable_moment():
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
        listed = lambda: first.execute("aryavarth", "backups", "file:///backups", "--list-only").stdout
        until("the backup reaches the moment", lambda: listed().partition(" to ")[2][:19] > moment[:19])
        return moment

    restorable_moment()
    until("the service answers", lambda: client.ask("SET", "key", "before"))
    moment = restorable_moment()
    until("the service answers", lambda: client.ask("SET", "key", "after"))
    restorable_moment()
    with release.down(f"{NAME}-1"):
        until("the cluster misses the node", lambda: any(node["sight"] != "reachable" for node in release.status()["nodes"]))
        assert "pre-upgrade hooks failed" in refusal(release.upgrade, "config.maxclients=777")
    release.await_nodes(3)
    release.uninstall_with_volumes()

    release.install("restored", {**shared, "restore.from": "file:///backups", "restore.until": moment, "config.backup-to": ""})
    release.await_nodes(3)
    client = release.client(["secret"])
    assert until("the service answers", lambda: client.ask("GET", "key")) == "before"
    assert release.operate("finalize")["changed"] is False
    until("the service answers", lambda: client.ask("SET", "key", "newest"))
    release.lose(f"{NAME}-0", with_volume=True)
    release.await_nodes(3)
    assert until("the service answers", lambda: client.ask("GET", "key")) == "newest"


def ephemeral(release):
    release.install("ephemeral")
    assert until("the service answers", lambda: release.client(()).ask("SET", "key", "value")) == "OK"


def standalone(release):
    admin, user = ['open "sesame" $HOME'], ["app", "app secret"]
    release.install("standalone")
    release.write(service=release.client(user))
    assert error_of(release.client(()), "GET", "key").startswith("NOAUTH")
    assert error_of(release.client(user), "GET", "key").startswith("NOPERM")
    # The only pod cannot be replaced without a pause.
    with release.step("upgrade", allows_errors=True):
        roll(release, admin)
    with release.step("loss of the pod", allows_errors=True):
        release.lose(f"{NAME}-0")
    with release.step("from 1 to 3 pods", allows_errors=True):
        notes = release.upgrade("replicas=3", waits=False)
        [restart] = [line for line in notes.splitlines() if " delete pod " in line]
        # As an operator, wait until the controller has seen the change.
        until("the new pods exist", lambda: len(release.pods()) == 3)
        run(*restart.split())
        release.await_nodes(3)
    assert "the architecture cannot change" in refusal(release.upgrade, "replicas=1")
    with release.step("upgrade after an unfinished scale-in"):
        scale(release, 4)
        release.operate("drain", f"{release.host(f'{NAME}-3.{NAME}-headless')}:6379", "--until-done")
        scale(release, 4)
    with release.step("from 4 to 3 pods while the fourth is down", allows_errors=True):
        with release.down(f"{NAME}-3"):
            until("the cluster misses the node", lambda: any(node["sight"] != "reachable" for node in release.status()["nodes"]))
            scale(release, 3)


def replicated(release):
    release.install("replicated")
    login = [release.generated_password()]
    status = release.await_nodes(3)
    assert len({node["zone"] for node in status["nodes"]} - {None}) == 3, status["nodes"]
    check_service_monitor(release)
    release.write(service=release.client(login), leader=release.client(login, f"{NAME}-leader"),
                  sentinel=Client(through_sentinel((release.host(f"{NAME}-sentinel"), 26379)), login))
    with release.step("upgrade"):
        roll(release, login)
    with release.step("from 3 to 5 pods"):
        scale(release, 5)
    with release.step("from 5 to 3 pods"):
        status = scale(release, 3)
    with release.step("loss of the leader", allows_errors=True):
        release.lose(leader(status))
        release.await_nodes(3)

    def leader_service():
        return [endpoint["targetRef"]["name"] for endpoint, _ in release.kubelet.network.endpoints(release.namespace, f"{NAME}-leader")]

    until("the service has only the leader", lambda: leader_service() == [leader(release.status())])


def check_service_monitor(release):
    monitor = release.api.call("GET", release.resource(f"servicemonitors/{NAME}", "apis/monitoring.coreos.com/v1"))["spec"]
    [service] = [service for service in release.api.call("GET", release.resource("services"))["items"]
                 if matches(monitor["selector"], service)]
    [scrape] = monitor["endpoints"]
    targets = release.kubelet.network.endpoints(release.namespace, service["metadata"]["name"])
    assert len(targets) == 3, targets
    for endpoint, ports in targets:
        with urllib.request.urlopen(f"http://{endpoint['addresses'][0]}:{ports[scrape['port']]}{scrape['path']}") as page:
            assert b"aryavarth_shard_term" in page.read()
        console = http.client.HTTPConnection(endpoint["addresses"][0], ports[scrape["port"]])
        console.request("GET", "/api/activity", headers={"Host": "localhost"})
        assert console.getresponse().status == 403, "other pods can open the console"


def replicated_with_tls(release):
    release.issue_certificate()
    release.install("replicated-tls")
    login, sentinel = [release.generated_password()], (release.host(f"{NAME}-sentinel"), 26379)
    release.await_nodes(3)
    release.write(service=release.client(login), sentinel=Client(through_sentinel(sentinel, login, release.tls), login, release.tls))
    assert error_of(Client(lambda: sentinel, (), release.tls), "SENTINEL", "MASTERS").startswith("NOAUTH")
    with release.step("renewal of the certificate"):
        certificate = release.issue_certificate()
        for name in release.pods():
            address = release.host(f"{name}.{NAME}-headless"), 6379
            until(f"{name} has the new certificate",
                  lambda: Connection(address, (), release.tls).socket.getpeercert(True) == certificate)
    with release.step("eviction of a pod"):
        def evict(name):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
            return release.api.call("POST", release.resource(f"pods/{name}/eviction"), eviction)

        pod = release.pods()[f"{NAME}-0"]
        until("the budget allows an eviction", lambda: evict(pod.name))
        assert "disruption budget" in refusal(evict, f"{NAME}-1")
        until("the pod has ended", lambda: pod.has_ended)
        release.await_nodes(3)
    with release.step("loss of a pod and its volume", allows_errors=True):
        release.lose(f"{NAME}-0", with_volume=True)
        release.await_nodes(3)
    with release.step("loss of all pods, which blocks only a scale-in", allows_errors=True):
        scale(release, 4)
        with release.down(*release.pods()):
            assert "pre-upgrade hooks failed" in refusal(release.upgrade, "replicas=3")
            release.upgrade("replicas=4", waits=False)
        release.await_nodes(4)


def cluster(release):
    admin, user = ["secret of the admin"], ["app", "first"]
    release.issue_certificate()
    release.tls.load_cert_chain(release.certificates / "tls.crt", release.certificates / "tls.key")
    release.put_secret("kv-secrets", {"redis-password": admin[0], "cluster-secret": "4be1c1f0a7d94c55b0a3e6d2f8c7b9a1"})
    release.put_secret("kv-users", {"app": user[1]})
    release.install("cluster")
    release.await_nodes(3)
    # The slots of these tags are in different quarters.
    release.write(**{tag: release.client(user) for tag in "abcd"})
    check_network_policy(release)
    with release.step("upgrade"):
        roll(release, admin)
    with release.step("from 3 to 5 pods"):
        status = scale(release, 5)
        assert all(node["shards"] for node in status["nodes"]), status["nodes"]
    with release.step("rollback to 3 pods"):
        release.helm("rollback", "kv")
        release.await_nodes(3)
    with release.step("from 3 to 4 pods, with the volume of a removed node"):
        status = scale(release, 4)
    with release.step("loss of a leader", allows_errors=True):
        release.put_secret("kv-users", {"app": "second"})
        user[1] = "second"
        release.lose(leader(status))
        release.await_nodes(4)
    for name in release.pods():
        until(f"{name} accepts the new password", lambda: release.client(user, f"{name}.{NAME}-headless").ask("PING"))


def check_network_policy(release):
    """A pod with the label of clients reaches only the client port, and a pod without it reaches nothing."""
    server = release.pods()[f"{NAME}-0"]
    script = f"for port in 6379 9121 16379; do nc -w 2 {server.address} $port -e true 2>/dev/null && echo $port & done; wait"
    container = {"name": "visitor", "image": "aryavarth", "command": ["sh", "-c", script],
                 "securityContext": server.spec["containers"][0]["securityContext"]}
    for name, labels in ("client", {f"{NAME}-client": "true"}), ("stranger", {}):
        release.api.call("POST", release.resource("pods"), {
            "metadata": {"name": name, "labels": labels}, "spec": {"restartPolicy": "Never", "containers": [container]}})
    for name, expected in ("client", ["6379"]), ("stranger", []):
        [pod] = until(f"the pod {name} has ended", lambda: [pod for pod in release.all_pods() if pod.name == name and pod.has_ended])
        assert pod.log.read_text().split() == expected, f"the {name} reaches: {pod.log.read_text()}"


ALL = [cluster, replicated, replicated_with_tls, standalone, restored, ephemeral]
