# Steps that check what is published, and how. docs/releasing.md describes a release.

# Builds target/artifacts, and runs each artifact on a system without a Rust toolchain.
release() {
    need_containers
    need_programs mmdebstrap strip:binutils python3 pip3:python3-pip npm gcc
    need_conda helm kubernetes-helm
    install_once minimal-debian minimal_debian "$TOOLS/minimal-debian" redis-server,python3-venv,nodejs
    PATH=$TOOLS/helm/bin:$PATH
    deploy/release
    deploy/test-release "$TARGET/artifacts" "$TOOLS/minimal-debian/system.tar"
}

# minimal_debian FOLDER PACKAGES
minimal_debian() {
    mkdir "$1" && mmdebstrap --variant=apt --include="$2" bookworm "$1/system.tar" http://deb.debian.org/debian
}

# Cross-compiles the engine's tests and the golden scripts, and runs them under qemu-user. The emulator keeps the host's
# stronger memory ordering, so this step cannot find a missing barrier.
arm64() {
    need_programs python3
    deploy/arm64 true || cannot_run "programs for arm64 cannot be built or emulated here"
    # Emulation is slow, so the tests run a sample of their cases, on no more threads than there are cores.
    unset TEST_DEPTH
    RUST_TEST_THREADS=$(nproc)
    export RUST_TEST_THREADS
    must_test deploy/arm64 cargo test --locked --package aryavarth --tests --no-fail-fast
    must_test deploy/arm64 cargo test --locked --package aryavarth-server --test golden
}

# Checks that the library builds from the files that would be published to crates.io.
library_package() {
    cargo package --package aryavarth --locked --allow-dirty --features lz4,zstd --target-dir "$TARGET/library"
}

oldest_rust() {
    local version
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    grep -qF "rust:$version-" deploy/Containerfile || fail "deploy/Containerfile does not build with Rust $version"
    if [[ $(rustc --version) == "rustc $version."* ]]; then
        cargo test --locked --workspace --no-run
        return
    fi
    need_conda oldest-rust "rust=$version"
    RUSTC=$TOOLS/oldest-rust/bin/rustc "$TOOLS/oldest-rust/bin/cargo" check --locked --workspace --all-targets \
        --target-dir "$TARGET/oldest-rust"
}

# The rules are in deny.toml. Advisories need the internet, so only the workflow checks them.
dependencies() {
    need_conda cargo-deny cargo-deny=0.19
    "$TOOLS/cargo-deny/bin/cargo-deny" --locked check bans licenses sources
}

workflows() {
    need_conda actionlint actionlint=1.7 shellcheck
    PATH=$TOOLS/actionlint/bin:$PATH
    actionlint -verbose .github/workflows/*.yml
    shellcheck --external-sources --source-path deploy deploy/profile-guided-{build,rustc} \
        deploy/{arm64,portable-cc,wheel,npm-package,packages/supervise.sh} \
        deploy/{release,archive,debian-package,fill-root,licenses,shipped.sh,test-release,test-installation}
}
