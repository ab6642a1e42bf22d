"""What `run` measures, and how it writes the results. See ../README.md."""

import sys
from pathlib import Path

BENCH = Path(__file__).resolve().parents[1]
ROOT = BENCH.parents[1]
sys.path += [str(ROOT / "crates/testkit/python"), str(ROOT / "applications"), str(BENCH / "pressure")]
