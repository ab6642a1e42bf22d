"""Scenarios for operator mistakes and severe failures. Each must be rejected or explained, and must be recoverable."""
from release import NAME
from scenarios import bucket, restorable_moment
from support import TIMEOUT, refusal, run, until

FIRST = f"{NAME}-0"


def await_last_words(release, container, text):
    until(f"the container says {text!r}", lambda: text in release.pods()[FIRST].last_words(container))
    release.harmed.update(release.uids().values())


def correct(release, values):
    """Helm 4 does not wait while a pod is in a crash loop."""
    release.upgrade(values, waits=False)
    run("kubectl", "--namespace", release.namespace, "rollout", "status", f"statefulset/{NAME}", f"--timeout={2 * TIMEOUT}s")


def wrong_settings(release):
    assert "did you mean `maxmemory`" in refusal(release.install, "ephemeral", {"config.maxmemry": "1Gi"})
    assert not release.pods()
    release.uninstall()
    release.install("ephemeral")
    before = release.uids()
    assert "`1.5Gi` is not a size; allowed: size; for example" in refusal(release.upgrade, "config.maxmemory=1.5Gi")
    assert "out of bounds" in refusal(release.upgrade, "extraFlags={--maxclients=0}")
    assert release.uids() == before
    # A missing file is only detected when the server starts.
    release.upgrade("config.aclfile=/missing", waits=False)
    await_last_words(release, "aryavarth", "/missing")
    correct(release, "config.aclfile=")
    assert release.ask((), "PING") == "PONG"


def forgotten_architecture(release):
    release.install(None, {"architecture": "cluster"})
    login = [release.generated_password()]
    release.ask(login, "SET", "key", "value")
    assert "cannot change from cluster" in refusal(release.upgrade, "architecture=replication")
    release.uninstall()

    release.install(None, waits=False)
    assert [release.generated_password()] == login, "the reinstallation has changed the password"
    await_last_words(release, "aryavarth", "this volume is not of the architecture replication")
    assert "set architecture" in refusal(release.upgrade, "replicas=1")
    correct(release, "architecture=cluster")
    release.await_nodes(3)
    assert release.ask(login, "GET", "key") == "value"


def forgotten_restore(release):
    login, values = ["secret"], {"auth.password": "secret", "architecture": "", "replicas": 1, "restore.until": ""}
    with bucket(release) as url:
        release.install("restored", {**values, "restore.from": "", "config.backup-to": url("kv"), "config.backup-lag": "1s"})
        release.ask(login, "SET", "key", "old")
        restorable_moment(release, url("kv"))
        release.uninstall()
        assert "left from a standalone server" in refusal(release.install, None)
        release.delete_claim(FIRST)

        # The installation fails because of a typing error, and an upgrade completes it.
        assert "not a size" in refusal(release.install, "restored", {**values, "restore.from": url("kv"), "config.backup-to": "", "config.maxmemory": "1x"})
        release.upgrade("config.maxmemory=1Gi")
        assert release.ask(login, "GET", "key") == "old"
        release.ask(login, "SET", "key", "new")
        until("DNS has dropped the permit", lambda: "Name:" not in release.execute(FIRST, "busybox", "nslookup", release.host(f"{NAME}-restore")).stdout)
        release.lose(FIRST, with_volume=True)
        await_last_words(release, "restore", "nothing was restored")
        # Neither an upgrade nor a rollback renews the permit.
        release.upgrade("podLabels.a=b", waits=False)
        assert f"{NAME}-restore" not in [job["metadata"]["name"] for job in release.list("jobs", "apis/batch/v1")]
        release.helm("rollback", "kv", waits=False)
        until("the job runs again", lambda: release.endpoints(f"{NAME}-restore"))
        release.harmed.update(release.uids().values())
        run("kubectl", "--namespace", release.namespace, "delete", "pod", FIRST)
        await_last_words(release, "restore", "nothing was restored")
        release.upgrade("restore.from=", waits=False)
        release.harmed.update(release.uids().values())
        run("kubectl", "--namespace", release.namespace, "delete", "pod", FIRST)
        assert release.ask(login, "GET", "key") is None


def lost_majority(release):
    release.install(None)
    login = [release.generated_password()]
    release.await_nodes(3)
    release.ask(login, "SET", "key", "value")
    until("all copies have the key", lambda: not any(release.status()["lag"].values()))
    release.lose(f"{NAME}-1", f"{NAME}-2", with_volume=True)

    until("the cluster is down", lambda: release.status()["state"] == "down")
    actions = [problem["action"] for problem in release.status()["problems"] if problem["action"]]
    assert actions and all("cluster recover" in action for action in actions), actions
    assert "cluster recover" in release.log(FIRST)
    readiness = ["busybox", "sh", "-c", r"(printf 'GET /readyz HTTP/1.0\r\n\r\n'; sleep 2) | nc 127.0.0.1 9121"]
    until("/readyz advises the recovery", lambda: "cluster recover" in release.execute(FIRST, *readiness).stdout)
    advice = until("a new pod advises the recovery", lambda: release.log(f"{NAME}-1").partition("run: kubectl ")[2])
    recover = ["kubectl", "--namespace", release.namespace, *advice.splitlines()[0].split()]
    code = run(*recover).partition("--confirm ")[2][:8]
    run(*recover, "--confirm", code)
    release.await_nodes(3)
    assert release.ask(login, "GET", "key") == "value"


ALL = [forgotten_architecture, forgotten_restore, lost_majority, wrong_settings]
