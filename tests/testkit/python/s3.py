"""An S3-compatible store that checks signatures: SeaweedFS, whose program `weed` must be in PATH."""

import contextlib
import json
import socket
import subprocess
import tempfile
from pathlib import Path

import processes

KEY, SECRET = "AKIAEXAMPLEKEYID", "example-secret-of-the-test"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
BUCKET = "backups"


@contextlib.contextmanager
def serve(host="127.0.0.1"):
    """Runs a store with the empty bucket `BUCKET`. Yields its host and port."""
    with tempfile.TemporaryDirectory() as folder:
        users = Path(folder) / "users.json"
        identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
        users.write_text(json.dumps({"identities": [identity]}))
        ports = {f"{part}.port{kind}": processes.free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
        server = processes.ServerProcess(
            ["weed", "server", f"-dir={folder}", f"-ip={host}", "-s3", f"-s3.config={users}", "-s3.port.iceberg=0",
             "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0",
             f"-filer.localSocket={folder}/filer", f"-s3.localSocket={folder}/s3",
             *(f"-{name}={port}" for name, port in ports.items())], Path(folder) / "log", cwd=folder)

        def create_bucket():
            master = f"-master={host}:{ports['master.port']}.{ports['master.port.grpc']}"
            shell = subprocess.run(["weed", "shell", master], input=f"s3.bucket.create -name {BUCKET}",
                                   capture_output=True, text=True, timeout=90, check=False)
            return "created" in shell.stdout

        try:
            processes.wait_for("S3 listens", lambda: socket.create_connection((host, ports["s3.port"])).close() is None, server)
            processes.wait_for("the bucket exists", create_bucket, server)
            yield host, ports["s3.port"]
        finally:
            server.stop()
