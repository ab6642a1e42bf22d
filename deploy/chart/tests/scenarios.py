"""What an operator does with each architecture. Several scenarios run at the same time."""
import contextlib
import http.client
import time
import urllib.request

import s3
from clients import Client, Connection, ErrorReply, through_sentinel
from kubernetes import PREVIOUS_TAG
from release import NAME, pod_of
from support import CHART, matches, refusal, run, until

PREVIOUS_CLUSTER_VERSION = 1


def error_of(client, *command):
    try:
        return f"no error, but {client.ask(*command)}"
    except ErrorReply as error:
        return str(error)


def roll(release, login):
    """An upgrade must replace each pod, and apply the new setting."""
    before = release.uids()
    release.upgrade("config.maxclients=777")
    after = release.uids()
    assert all(after[name] != uid for name, uid in before.items()), "a pod was not replaced"
    client = release.client(login, f"{NAME}-0.{NAME}-headless")
    assert until("the pod answers", lambda: client.ask("CONFIG", "GET", "maxclients")) == ["maxclients", "777"]


def scale(release, count):
    """Scaling must restart no pod, and leave no node behind."""
    before = release.uids()
    release.upgrade(f"replicas={count}")
    status = release.await_nodes(count)
    assert all(before.get(name, uid) == uid for name, uid in release.uids().items()), "a pod was restarted"
    return status


def leader(status):
    return next(pod_of(node) for node in status["nodes"] if node["id"] == status["leader"])


def upgraded(release):
    """Upgrades, rolls back, and upgrades again. The old release is this build with a lower cluster version."""

    def upgraded_nodes():
        return len((release.await_nodes(3)["upgrade"] or {}).get("upgraded", []))

    def upgrade():
        release.helm("upgrade", "kv", CHART, "--reuse-values", "--set", "image.tag=", "--set-json", "extraEnvVars=[]")
        until("all nodes offer the new version", lambda: upgraded_nodes() == 3)

    lowered = [{"name": "TEST_CLUSTER_VERSION", "value": str(PREVIOUS_CLUSTER_VERSION)}]
    release.install(None, {"image.tag": PREVIOUS_TAG, "extraEnvVars": lowered}, "--no-hooks")
    login = [release.generated_password()]
    assert release.await_nodes(3)["cluster_version"] == PREVIOUS_CLUSTER_VERSION, "the programs are not built for tests"
    release.write(service=release.client(login), sentinel=Client(through_sentinel((release.host(f"{NAME}-sentinel"), 26379)), login))
    with release.step("upgrade to this build"):
        upgrade()
    with release.step("rollback"):
        release.helm("rollback", "kv")
        until("no node offers the new version", lambda: upgraded_nodes() == 0)
    with release.step("upgrade, and finalization"):
        upgrade()
        assert release.operate("finalize")["changed"] is True
        assert release.operate("finalize")["changed"] is False


@contextlib.contextmanager
def bucket(release):
    """Starts S3, and creates the secret of the example. Yields a function from a prefix to its URL."""
    release.put_secret("kv-s3", s3.CREDENTIALS)
    with s3.serve(release.api.server.hostname) as (host, port):
        yield lambda prefix: f"s3://{s3.BUCKET}/{prefix}?endpoint=http://{host}:{port}&allow_http=true"


def restorable_moment(release, url):
    """Returns a timestamp later than all writes so far, after waiting until it can be restored."""
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    listed = lambda: release.execute(f"{NAME}-0", "aryavarth", "backups", url, "--list-only").stdout
    until("the backup reaches the moment", lambda: listed().partition(" to ")[2][:19] > moment[:19])
    return moment


def restored(release):
    """Backs up a replicated server to S3, and restores a new cluster to a point in time."""
    login, values = ["secret"], {"auth.password": "secret", "config.backup-lag": "1s"}
    with bucket(release) as url:
        release.install("restored", {**values, "architecture": "replication", "restore.from": "", "restore.until": "",
                                     "config.backup-to": url("kv")})
        restorable_moment(release, url("kv"))
        release.ask(login, "SET", "key", "before")
        moment = restorable_moment(release, url("kv"))
        release.ask(login, "SET", "key", "after")
        restorable_moment(release, url("kv"))
        with release.down(f"{NAME}-1"):
            release.await_unreachable()
            assert "repair these pods first" in refusal(release.upgrade, "config.maxclients=777")
        release.await_nodes(3)
        release.uninstall()
        for number in range(3):
            release.delete_claim(f"{NAME}-{number}")

        release.install("restored", {**values, "restore.from": url("kv"), "restore.until": moment, "config.backup-to": url("kv2")})
        release.await_nodes(3)
        assert release.ask(login, "GET", "key") == "before"
        restorable_moment(release, url("kv2"))
        release.ask(login, "SET", "key", "newest")
        release.lose(f"{NAME}-0", with_volume=True)
        release.await_nodes(3)
        assert release.ask(login, "GET", "key") == "newest"


def ephemeral(release):
    release.install("ephemeral")
    assert release.ask((), "SET", "key", "value") == "OK"


def standalone(release):
    admin, user = ['open "sesame" $HOME'], ["app", "app secret"]
    release.install("standalone")
    release.write(service=release.client(user))
    assert release.ask(admin, "CONFIG", "GET", "maxmemory") == ["maxmemory", str(1 << 30)]
    assert error_of(release.client(()), "GET", "key").startswith("NOAUTH")
    assert error_of(release.client(user), "GET", "key").startswith("NOPERM")
    # The only pod cannot be replaced without a pause.
    with release.step("upgrade", allows_errors=True):
        roll(release, admin)
    with release.step("loss of the pod", allows_errors=True):
        release.lose(f"{NAME}-0")
    with release.step("from 1 to 3 pods", allows_errors=True):
        assert "would change from standalone" in refusal(release.upgrade, "replicas=3,architecture=")
        notes = release.upgrade("replicas=3,architecture=replication", waits=False)
        [restart] = [line for line in notes.splitlines() if " delete pod " in line]
        # As an operator, wait until the controller has seen the change.
        until("the new pods exist", lambda: len(release.pods()) == 3)
        run(*restart.split())
        release.await_nodes(3)
    assert "the architecture cannot change" in refusal(release.upgrade, "replicas=1,architecture=standalone")
    with release.step("upgrade after an unfinished scale-in"):
        scale(release, 4)
        release.operate("drain", f"{release.host(f'{NAME}-3.{NAME}-headless')}:6379", "--until-done")
        scale(release, 4)
    with release.step("from 4 to 3 pods while the fourth is down", allows_errors=True):
        with release.down(f"{NAME}-3"):
            release.await_unreachable()
            scale(release, 3)


def replicated(release):
    release.install("replicated")
    login = [release.generated_password()]
    status = release.await_nodes(3)
    assert {node["zone"] for node in status["nodes"]} == {"a"}, status["nodes"]
    check_service_monitor(release)
    assert all("role:master" in str(release.ask(login, "INFO", "replication")) for _ in range(20))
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
        return [endpoint["targetRef"]["name"] for endpoint, _ in release.endpoints(f"{NAME}-leader")]

    until("the service has only the leader", lambda: leader_service() == [leader(release.status())])


def check_service_monitor(release):
    monitor = release.api.call("GET", release.resource(f"servicemonitors/{NAME}", "apis/monitoring.coreos.com/v1"))["spec"]
    [service] = [service for service in release.list("services") if matches(monitor["selector"], service)]
    [scrape] = monitor["endpoints"]
    targets = release.endpoints(service["metadata"]["name"])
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
        until("the pod has ended", lambda: release.uids().get(pod.name) != pod.uid)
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


ALL = [cluster, replicated, replicated_with_tls, standalone, upgraded, restored, ephemeral]
