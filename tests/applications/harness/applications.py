"""Finds the applications, and runs one of them."""

import os
import re
import signal
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from . import jobs, servers

# Each of these has a folder of applications.
LANGUAGES = ("python", "node", "ruby", "php")
ENDINGS = {"python": ".py", "node": ".js", "ruby": ".rb", "php": ".php", "go": ".go", "rust": ".rs"}
HELPERS = {"app"}


@dataclass
class Result:
    outcome: str
    detail: str


@dataclass
class Application:
    name: str
    language: str
    file: Path

    @property
    def runs_jobs(self):
        """Returns whether this application runs the jobs that the `jobs` module checks."""
        return self.name.endswith("-jobs")

    def note(self, beginning):
        """Returns the rest of the source comment that starts with `beginning`, or None."""
        found = re.search(rf"^(?:#|//) {beginning} (.*)$", self.file.read_text(), re.MULTILINE)
        return found and found[1]

    def why_not(self, options):
        """Returns the reason why the application cannot run with these options, or None."""
        return options.cluster and self.note("Not in a cluster:")

    @property
    def losses_per_kill(self):
        """How many jobs the library may lose each time a server is killed, as a comment in the source says."""
        return int((self.note("Jobs that a killed server may cost:") or "0").split(",")[0])


def find(folder):
    """The applications in a folder."""
    return [
        Application(file.stem.replace("_", "-"), language, file)
        for language, ending in ENDINGS.items()
        for file in sorted(folder.glob(f"*{ending}"))
        if file.stem not in HELPERS
    ]


def run(application, command, options, target):
    """Runs an application on empty servers."""
    log = target / "logs" / f"{application.name}.log"
    with servers.running(options, log.with_suffix(".server.log")) as started, log.open("wb") as output:
        start = time.monotonic()
        runs = jobs.Runs(target / "runs")
        environment = variables(application, started.url, target) | {"RUNS": str(runs.path)}
        with process(command, environment, output) as child:
            if application.runs_jobs:
                runs.watch(child, started.nodes if options.kill else [], options.timeout)
            child.stdin.close()
            code = await_end(child, start + options.timeout)
        took = f"{time.monotonic() - start:6.1f} s"
    problem = runs.problem(application.losses_per_kill) if application.runs_jobs else None
    if code == 0 and not problem:
        return Result("passed", f"{took}  {runs.summary()}" if application.runs_jobs else took)
    problem = problem or ("timed out" if code is None else last_error(log))
    return Result("failed", f"{took}  {problem}; see {os.path.relpath(log)}")


def variables(application, url, target):
    address = urlsplit(url)
    return os.environ | {
        "REDIS_URL": url,
        "REDIS_HOST": address.hostname,
        "REDIS_PORT": str(address.port or 6379),
        "PYTHONPATH": str(application.file.parent),
        "PYTHONPYCACHEPREFIX": str(target / "pycache"),
        "PYTHONUNBUFFERED": "1",
        "NODE_PATH": str(target / "node" / "node_modules"),
        "GEM_HOME": str(target / "ruby"),
    }


@contextmanager
def process(command, environment, output):
    """Runs a command in its own process group, which is killed when the block exits."""
    streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": subprocess.STDOUT}
    child = subprocess.Popen(command, env=environment, start_new_session=True, **streams)
    try:
        yield child
    finally:
        try:
            os.killpg(child.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        child.wait()


def await_end(child, end):
    """Waits for the child and returns its exit code, or None on timeout."""
    try:
        return child.wait(max(end - time.monotonic(), 1))
    except subprocess.TimeoutExpired:
        return None


def last_error(log):
    """The last line that begins or ends like an exception of one of the languages, or else the last one."""
    lines = [line.strip() for line in log.read_text(errors="replace").splitlines() if line.strip()]
    errors = [line for line in lines if re.search(r"^(\S+|PHP.*)(Error|Exception)\b.*: |\(\w+Error\)$", line)]
    return (errors or lines or ["it printed nothing"])[-1][:150]
