"""What `run` measures, and how it writes the results. See ../README.md."""

import sys
from pathlib import Path

BENCH = Path(__file__).resolve().parents[1]
ROOT = BENCH.parent
sys.path += [str(ROOT / "tests/testkit/python"), str(ROOT / "tests/applications"), str(BENCH / "pressure")]
