"""Builds and runs the load generator, `load.c`."""

import subprocess
from pathlib import Path
from typing import NamedTuple, Optional

from container import Failed


class Report(NamedTuple):
    rate: float
    p99_ms: float
    requests: float
    errors: float
    missing: float
    p999_ms: Optional[float] = None


class Generator:
    def __init__(self, directory, value_bytes):
        self.program, self.value_bytes = Path(directory) / "load", value_bytes
        subprocess.run(["cc", "-O2", "-o", self.program, Path(__file__).with_name("load.c"), "-lm"], check=True)

    def reports(self, port, work, keys, clients, pipeline, seconds, options=()):
        """Yields each report. Raises `Failed` if a connection ends. `options` are those of `load.c`."""
        words = [self.program, "-v", self.value_bytes, *options, port, work, keys, clients, pipeline, seconds]
        with subprocess.Popen(list(map(str, words)), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as load:
            try:
                for line in load.stdout:
                    yield Report(*map(float, line.split()))
                if load.wait():
                    raise Failed(f"{work}: {load.stderr.read().strip()}")
            finally:
                load.kill()

    def run(self, *arguments):
        [report] = self.reports(*arguments)
        return report
