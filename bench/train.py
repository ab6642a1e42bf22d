#!/usr/bin/env python3
"""Runs the workloads from which deploy/profile-guided-build learns which code of the server is hot."""

import argparse
import sys

from suite import tools, training
from suite.connection import Failed
from suite.workspace import Workspace, exit_on_signals

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="an aryavarth-server")
    parser.add_argument("--dir", default=tools.TARGET / "bench", help="for the data (target/bench)")
    options = parser.parse_args()
    programs = tools.Tools()
    programs.aryavarth = options.program
    exit_on_signals()
    try:
        with Workspace(programs, options.dir, runs=1, seconds=1) as workspace:
            training.train(workspace)
    except Failed as failure:
        sys.exit(f"train.py: {failure}")
