# Steps that test what operators install, with the tools that they use.

need_containers() {
    need_namespaces
    need_programs busybox:busybox-static crun ip:iproute2 python3
}

# Builds the container image from the test binaries, and tests it.
image() {
    need_containers
    build_programs
    deploy/image "$SCRATCH/image" "$PROGRAMS"
    deploy/test-image "$SCRATCH/image"
}

# Checks against a real Prometheus that the alerts fire and the dashboard shows data.
monitoring() {
    need_programs prometheus promtool:prometheus pkill:procps python3
    build_programs
    deploy/monitoring/test "$PROGRAMS"
}

# Tests every page of the console in a real browser.
console() {
    command -v chromium >/dev/null || need_debian chromium fonts-dejavu-core
    need_pip playwright playwright==1.66.1
    build_programs
    "$TOOLS/playwright/bin/python" crates/server/server/tests/console/test "$PROGRAMS/aryavarth-server"
}

need_s3() {
    need_conda seaweedfs seaweedfs=4.18
    PATH=$PATH:$TOOLS/seaweedfs/bin
}

# Installs, upgrades and scales the Helm chart on a real single-node Kubernetes cluster.
chart() {
    need_namespaces
    [[ -d /sys/fs/cgroup/memory ]] || cannot_run "the node needs control groups of version 1"
    need_programs busybox:busybox-static containerd runc ip:iproute2 iptables openssl
    need_debian containernetworking-plugins
    need_conda kubernetes kubernetes-{server,node,client}=1.34 kubernetes-helm=4 etcd coredns
    need_pip kubernetes-validate kubernetes-validate
    need_s3
    build_programs
    PATH=$TOOLS/kubernetes-validate/bin:$TOOLS/kubernetes/bin:$PATH \
        deploy/chart/test "$PROGRAMS"
}

# Tests backup and restore against an S3-compatible store that fails intermittently.
backups() {
    need_programs python3
    need_s3
    build_programs
    crates/server/server/tests/s3/test "$PROGRAMS"
}
