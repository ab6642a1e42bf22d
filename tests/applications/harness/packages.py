"""Installs the packages of each language below target/, once for each list of versions."""

import os
import shutil
import subprocess


class Missing(Exception):
    """Raised when a prerequisite of an application is missing on this machine."""


class Packages:
    """The commands that run applications, with their packages installed."""

    def __init__(self, here, target):
        self.here = here
        self.target = target
        self.failed = {}

    def command(self, application):
        """Returns the command that runs the application."""
        return getattr(self, application.language)(application)

    def python(self, application):
        # An application with a list of its own needs versions that the others cannot use.
        own = application.file.with_suffix(".txt")
        versions = own if own.exists() else self.here / "python" / (application.note("Packages:") or "requirements.txt")
        folder = self.target / f"python-{versions.stem}"
        python = folder / "bin" / "python"
        require("python3")
        self.install(
            folder, versions, ["python3", "-m", "venv", folder], [python, "-m", "pip", "install", "-r", versions]
        )
        return [python, "-c", "import sys, app; app.run(sys.argv[1])", application.file.stem]

    def node(self, application):
        require("node")
        require("npm")
        folder = self.target / "node"
        versions = self.here / "node" / "package-lock.json"
        folder.mkdir(parents=True, exist_ok=True)
        for name in ("package.json", "package-lock.json"):
            shutil.copy(self.here / "node" / name, folder)
        self.install(folder, versions, ["npm", "ci", "--prefix", folder, "--no-audit", "--no-fund"])
        return ["node", application.file]

    def ruby(self, application):
        require("ruby")
        own = application.file.with_suffix(".txt")
        versions = own if own.exists() else self.here / "ruby" / "gems.txt"
        folder = self.target / "ruby"
        gems = versions.read_text().split()
        # The gems may already be installed as packages of the operating system.
        check = ["ruby", "-e", "ARGV.each { |name| gem(*name.split(':')) }", *gems]
        if subprocess.run(check, stderr=subprocess.DEVNULL, env=os.environ | {"GEM_HOME": str(folder)}).returncode != 0:
            require("gem")
            options = ["--install-dir", folder, "--ignore-dependencies", "--no-document"]
            self.install(folder, versions, ["gem", "install", *options, *gems])
        return ["ruby", application.file]

    def php(self, application):
        require("php")
        if subprocess.run(["php", "-r", "exit(extension_loaded('redis') ? 0 : 1);"]).returncode != 0:
            raise Missing("PHP has no extension `redis` (Debian: php-redis; elsewhere: pecl install redis)")
        file = application.note("Needs the file:")
        finds = ["php", "-r", "exit(stream_resolve_include_path($argv[1]) ? 0 : 1);", file]
        if file and subprocess.run(finds).returncode != 0:
            raise Missing(f"{file} is not in PHP's include_path")
        return ["php", application.file]

    def go(self, application):
        """Builds with the libraries of Debian, or with those in GOPATH."""
        require("go")
        program = self.target / "go" / application.name
        path = os.environ.get("GOPATH", "/usr/share/gocode")
        self.build(application, ["env", "GO111MODULE=off", f"GOPATH={path}", "go", "build", "-o", program, application.file])
        return [program]

    def rust(self, application):
        require("cargo")
        folder, manifest = self.target / "rust", application.file.with_name("Cargo.toml")
        self.build(application, ["cargo", "build", "--locked", "--manifest-path", manifest, "--target-dir", folder])
        return [folder / "debug" / application.name]

    def build(self, application, command):
        log = self.target / "logs" / f"build-{application.name}.log"
        with log.open("wb") as output:
            if subprocess.run(command, stdout=output, stderr=output).returncode != 0:
                raise Missing(f"it cannot be built: see {os.path.relpath(log)}")

    def install(self, folder, versions, *commands):
        """Runs the commands, unless the folder has these versions already."""
        installed = folder / "installed-versions"
        if installed.exists() and installed.read_bytes() == versions.read_bytes():
            return
        log = self.target / "logs" / f"install-{folder.name}.log"
        if folder not in self.failed:
            print(f"installing {os.path.relpath(versions)} into {os.path.relpath(folder)}", flush=True)
            with log.open("wb") as output:
                runs = (subprocess.run(command, stdout=output, stderr=output).returncode for command in commands)
                self.failed[folder] = any(code != 0 for code in runs)
            if self.failed[folder]:
                print(log.read_text(errors="replace")[-2000:], flush=True)
        if self.failed[folder]:
            raise Missing(f"its packages cannot be installed: see {os.path.relpath(log)}")
        shutil.copy(versions, installed)


def require(program):
    if not shutil.which(program):
        raise Missing(f"{program} is missing")
