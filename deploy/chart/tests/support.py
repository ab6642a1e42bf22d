"""Commands, threads, waiting and certificates."""
import os
import subprocess
import threading
import time
import traceback
from pathlib import Path

CHART = Path(__file__).resolve().parent.parent
TIMEOUT = 300  # seconds; only a failing test waits so long


def run(*command, stdin=None):
    """Returns the output of a command that must succeed."""
    done = subprocess.run(list(map(str, command)), input=stdin or "", capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def refusal(function, *arguments):
    """Returns the error of a call that must fail."""
    try:
        function(*arguments)
    except AssertionError as error:
        return str(error)
    raise AssertionError(f"not refused: {arguments}")


def spawn(function, *arguments):
    """Runs a function in a thread. An exception ends the test."""

    def guarded():
        try:
            function(*arguments)
        except Exception:
            print(f"FAILED  {traceback.format_exc()}", flush=True)
            os._exit(1)

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def until(what, condition):
    """Waits until `condition` returns a true value, and returns it."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            if result := condition():
                return result
        except (OSError, AssertionError) as error:
            result = error
        assert time.monotonic() < deadline, f"waited in vain until {what}: {result!r}"
        time.sleep(1)


def matches(selector, resource):
    """Whether a label selector selects the resource."""
    assert set(selector) <= {"matchLabels"}, f"not supported: {selector}"
    return selector.get("matchLabels", {}).items() <= resource["metadata"].get("labels", {}).items()


def certify(folder, names):
    """Writes tls.crt and tls.key for these names, and ca.crt if the folder has none."""
    folder.mkdir(exist_ok=True)
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90"]
    if not (folder / "ca.crt").exists():
        run(*new, "-subj", "/CN=authority", "-addext", "keyUsage=keyCertSign",
            "-keyout", folder / "ca.key", "-out", folder / "ca.crt")
    run(*new, "-subj", "/CN=server", "-CA", folder / "ca.crt", "-CAkey", folder / "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=" + ",".join(names),
        "-keyout", folder / "tls.key", "-out", folder / "tls.crt")
