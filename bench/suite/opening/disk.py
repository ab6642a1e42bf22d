"""A file system that can lose all that is not synced, as in a power cut."""

import fcntl
import os
import struct
import subprocess

from ..connection import fail

# From Linux's `ext4.h`: stops a file system, and writes neither its data nor its journal.
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
LOOP_DEVICES = 7


class Disk:
    """An ext4 in a sparse file. Use it with `with`."""

    def __init__(self, directory):
        self.image, self.root = directory / "image", directory / "mounted"

    def __enter__(self):
        self.root.mkdir()
        subprocess.run(["mkfs.ext4", "-q", self.image, "2G"], check=True, stdout=subprocess.DEVNULL)
        self.mount()
        return self

    def __exit__(self, *_):
        subprocess.run(["umount", "--lazy", self.root])
        self.image.unlink()

    def mount(self):
        subprocess.run(["mount", "-o", "loop", self.image, self.root], check=True)

    def sync(self):
        subprocess.run(["sync", "--file-system", self.root], check=True)

    def cut_power(self):
        """No process may use the file system. It is mounted again afterwards."""
        root = os.open(self.root, os.O_RDONLY)
        try:
            # Without the mount, the call would stop the file system of the machine.
            device = os.fstat(root).st_dev
            if os.major(device) != LOOP_DEVICES or device == self.image.stat().st_dev:
                fail(f"{self.image} is not mounted at {self.root}")
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(root)
        subprocess.run(["umount", self.root], check=True)
        self.mount()
