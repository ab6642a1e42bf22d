"""The tests that come with a Python package: installs them, runs them on two servers, and compares the outcomes."""

import ctypes
import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from processes import ServerProcess, wait_for

from .packages import Missing, Packages, require
from .protocol import ask

CLONE_NEWNET = 0x4000_0000
SIOCSIFFLAGS = 0x8914
IFF_UP = 1
# An exit code of pytest.
TESTS_FAILED = 1


def enter_network_namespace():
    """Moves this process and its future children into a network namespace with only a loopback interface."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise Missing("this user may not create network namespaces")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def run_pytest(command, report, options):
    """Runs pytest and returns its exit code. A failed test may leak a process, which pytest waits for after writing its
    report."""
    pytest = subprocess.Popen(command, start_new_session=True, **options)
    try:
        while pytest.poll() is None and not report.exists():
            time.sleep(0.5)
        return pytest.wait(60)
    except subprocess.TimeoutExpired:
        return TESTS_FAILED
    finally:
        with suppress(ProcessLookupError):
            os.killpg(pytest.pid, signal.SIGKILL)


@dataclass
class Run:
    """One call of pytest, on a new server."""

    name: str
    arguments: list
    # The Redis of the comparison has no modules, so each of these tests counts as passed on it.
    needs_modules: bool = False


@dataclass
class Suite:
    package: str
    runs: list
    port: int = 6379
    # Parts of the messages of tests that ask for another version or protocol. Any other skip could hide a fault.
    accepted_skips: list = field(default_factory=list)
    # Tests that skip themselves on every server.
    disabled: set = field(default_factory=set)

    def install(self, lists, target):
        """`lists` is the path of the suite's two lists, without a suffix. Only the source package has the tests."""
        name, version = self.package.split("==")
        folder = target / f"suite-{lists.name}"
        versions, pip = lists.with_suffix(".txt"), [folder / "bin" / "python", "-m", "pip"]
        source = folder / f"{name}-{version}"
        Packages(lists.parent, target).install(
            folder,
            versions,
            ["python3", "-m", "venv", folder],
            [*pip, "install", "--no-compile", "-r", versions],
            [*pip, "download", "--no-deps", "--no-binary", name, "--dest", folder, self.package],
            ["tar", "-xf", f"{source}.tar.gz", "-C", folder],
        )
        return InstalledSuite(self, source, lists.with_suffix(".failures"), target / "logs" / folder.name)


@dataclass
class Outcome:
    """`kind` is passed, failed or skipped."""

    kind: str
    message: str = ""

    @staticmethod
    def of(case):
        failures, skip = [*case.iter("failure"), *case.iter("error")], case.find("skipped")
        if failures:
            return Outcome("failed", failures[0].get("message"))
        if skip is None:
            return Outcome("passed")
        return Outcome("skipped", skip.get("type") if skip.get("type") == "pytest.xfail" else skip.get("message"))


class InstalledSuite:
    def __init__(self, suite, source, failures, logs):
        self.suite = suite
        self.source = source
        self.logs = logs
        self.plugins = failures.parent
        rows = [line.split(" | ") for line in failures.read_text().splitlines() if line and not line.startswith("#")]
        self.expected_errors = {name: error for name, error, _reason in rows}

    def compare(self, program, redis):
        """Returns the problems of all runs."""
        problems, unseen = [], set(self.expected_errors)
        for run in self.suite.runs:
            control = {} if run.needs_modules else self.run_on_redis(run, redis)
            ours = self.run(run, "aryavarth", [program, "--admin-address", ""])
            problems += [f"{run.name}: {test} ran only on Redis" for test in sorted(control.keys() - ours.keys())]
            for test, outcome in ours.items():
                name = test.partition("[")[0].rpartition(".")[2]
                if outcome.kind == "failed":
                    unseen.discard(name)
                if test in control and control[test].kind != "passed":
                    continue
                if problem := self.judge(name, outcome):
                    problems.append(f"{run.name}: {test} {problem}")
        return problems + [f"{name} is listed as a failure, but did not fail" for name in sorted(unseen)]

    def judge(self, name, outcome):
        """What is wrong with the outcome of a test that passes on Redis, or None."""
        if outcome.kind == "failed":
            error = self.expected_errors.get(name)
            return None if error and error in outcome.message else f"failed: {outcome.message[:200]!r}"
        if outcome.kind == "skipped" and name not in self.suite.disabled:
            accepted = ["pytest.xfail", *self.suite.accepted_skips]
            return None if any(text in outcome.message for text in accepted) else f"was skipped: {outcome.message}"
        return None

    def run_on_redis(self, run, redis):
        require(redis)
        outcomes = self.run(run, "redis", [redis])
        # With a broken installation, all tests would fail on both servers.
        counts = Counter(outcome.kind for outcome in outcomes.values())
        if counts["failed"] * 10 >= counts["passed"]:
            sys.exit("too many tests fail on Redis")
        return outcomes

    def run(self, run, server_name, server_command):
        """Returns the outcome of each test."""
        log, report, server_log = (f"{self.logs}-{run.name}.{server_name}.{end}" for end in ("log", "xml", "server.log"))
        programs, port = self.source.parent / "bin", self.suite.port
        command = [programs / "python", "-m", "pytest", *run.arguments, "--timeout", "120", "--tb", "short"]
        environment = os.environ | {"PATH": f"{programs}:{os.environ['PATH']}", "PYTHONPATH": str(self.plugins)}
        environment["PYTHONPYCACHEPREFIX"] = sys.pycache_prefix
        with tempfile.TemporaryDirectory(prefix="aryavarth-suite-") as directory, open(log, "wb") as output:
            Path(server_log).write_text("")
            Path(report).unlink(missing_ok=True)
            server = ServerProcess([*server_command, "--dir", directory, "--port", port], server_log)
            try:
                wait_for(f"{server_name} to answer", lambda: ask(f"redis://127.0.0.1:{port}", "PING") == "PONG", server)
                options = {"cwd": self.source, "env": environment, "stdout": output, "stderr": output}
                code = run_pytest([*command, "--junit-xml", report], Path(report), options)
            finally:
                server.stop()
        if code not in (0, TESTS_FAILED):
            sys.exit(f"pytest did not finish; see {os.path.relpath(log)}")
        outcomes = {}
        for case in ElementTree.parse(report).iter("testcase"):
            # A test whose cleanup fails, too, appears twice.
            outcomes.setdefault(f"{case.get('classname')}.{case.get('name')}", Outcome.of(case))
        counts = Counter(outcome.kind for outcome in outcomes.values())
        summary = ", ".join(f"{counts[kind]} {kind}" for kind in ("passed", "failed", "skipped"))
        print(f"{run.name} on {server_name}: {summary}; see {os.path.relpath(log)}", flush=True)
        return outcomes
