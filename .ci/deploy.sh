# Steps that test what operators install, with the tools that they use.

need_containers() {
    need_namespaces
    need_programs busybox:busybox-static crun ip:iproute2 python3
}

# require_licenses ROOT: fails unless a file system has the licenses of Lua and of a crate.
require_licenses() {
    local file=$1/usr/share/doc/aryavarth/THIRD-PARTY-LICENSES
    grep -q 'Lua.org, PUC-Rio' "$file"
    grep -q 'Tokio Contributors' "$file"
}

# The container image, from the programs that the tests have built.
image() {
    need_containers
    build_programs
    deploy/image "$SCRATCH/image" "$PROGRAMS"
    require_licenses "$SCRATCH/image"
    deploy/test-image "$SCRATCH/image"
}

# The Debian package is installed on a copy of this system, where it takes the place of redis-server.
package() {
    need_namespaces
    need_debian dpkg apt redis-server
    build_programs
    mkdir "$SCRATCH/system"
    deploy/debian-package "$SCRATCH/aryavarth.deb" "$PROGRAMS"
    dpkg-deb --extract "$SCRATCH/aryavarth.deb" "$SCRATCH/files"
    require_licenses "$SCRATCH/files"
    unshare --mount --pid --fork --kill-child deploy/test-package "$SCRATCH/system" "$SCRATCH/aryavarth.deb"
}

# The alerts fire and the dashboard has data, with a real Prometheus.
monitoring() {
    need_programs prometheus promtool:prometheus pkill:procps python3
    build_programs
    deploy/monitoring/test "$PROGRAMS"
}

# Each page of the console works in a real browser.
console() {
    command -v chromium >/dev/null || need_debian chromium fonts-dejavu-core
    need_pip playwright playwright==1.66.1
    build_programs
    "$TOOLS/playwright/bin/python" crates/server/tests/console/test "$PROGRAMS/aryavarth-server"
}

# The Helm chart is installed, upgraded and scaled, with the control plane of Kubernetes.
chart() {
    need_containers
    need_programs openssl
    need_conda kubernetes kubernetes-helm kubernetes-server=1.34 kubernetes-client=1.34 etcd
    need_pip kubernetes-validate kubernetes-validate
    build_programs
    PATH=$TOOLS/kubernetes-validate/bin:$TOOLS/kubernetes/bin:$PATH deploy/chart/test "$PROGRAMS"
}

# A server writes backups to an S3-compatible store that fails at times, and they are restored.
backups() {
    # `moto[server]` would install what all other services of AWS need.
    need_pip moto 'moto[s3]==5.2.7' flask flask-cors
    build_programs
    "$TOOLS/moto/bin/python" crates/server/tests/s3/test "$PROGRAMS"
}
