# Installs what steps need. Each function returns when its tool is usable, or else ends the step with `cannot_run`.

# Tools that are not Debian packages are installed here, and reused by later runs.
TOOLS=$TARGET/tools

# exclusively LOCK COMMAND…: runs the command while no other step holds the lock.
exclusively() {
    { flock 9 && "${@:2}" 9>&-; } 9>"$SHARED/$1.lock"
}

# Prints and runs an installation command, with retries because registries can fail temporarily.
try_install() {
    local pause
    for pause in 0 5 20; do
        sleep "$pause"
        echo "+ $*"
        ! "$@" || return 0
    done
    return 1
}

apt_install() {
    # One unreachable source fails the update, although the others are usable.
    [[ -e $SHARED/apt-updated ]] || ! apt-get update || touch "$SHARED/apt-updated"
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=120 "$@"
}

# need_debian PACKAGE…
need_debian() {
    local package missing=()
    for package; do
        [[ $(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null) == installed ]] || missing+=("$package")
    done
    [[ ${#missing[@]} -gt 0 ]] || return 0
    [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null && exclusively apt try_install apt_install "${missing[@]}" ||
        cannot_run "the Debian packages ${missing[*]} are missing"
}

# need_programs PROGRAM[:DEBIAN_PACKAGE]…
need_programs() {
    local entry
    for entry; do
        command -v "${entry%:*}" >/dev/null || need_debian "${entry#*:}"
        command -v "${entry%:*}" >/dev/null || cannot_run "${entry%:*} is not in PATH"
    done
}

# install_once FOLDER COMMAND…: fills $TOOLS/FOLDER, unless the same command has done so before.
install_once() {
    exclusively tools install_unless_done "$@"
}

install_unless_done() {
    local folder=$TOOLS/$1
    shift
    [[ $(cat "$folder/installed-by" 2>/dev/null) != "$*" ]] || return 0
    mkdir -p "$TOOLS"
    try_install into_empty "$folder" "$@" || cannot_run "${folder##*/} cannot be installed"
    echo "$*" >"$folder/installed-by"
}

into_empty() {
    rm -rf "$1"
    "${@:2}"
}

# need_conda FOLDER PACKAGE…: the programs are then in $TOOLS/FOLDER/bin.
need_conda() {
    command -v micromamba >/dev/null || cannot_run "micromamba is missing, which installs ${*:2}"
    install_once "$1" micromamba create -y -p "$TOOLS/$1" --override-channels -c conda-forge "${@:2}"
}

need_python() {
    need_programs python3
    python3 -c 'import ensurepip' 2>/dev/null || need_debian python3-venv
}

# need_pip FOLDER PACKAGE…: $TOOLS/FOLDER/bin/python then has the packages.
need_pip() {
    need_python
    install_once "$1" pip_install "$TOOLS/$1" "${@:2}"
}

pip_install() {
    python3 -m venv "$1" && "$1/bin/python" -m pip install --no-compile "${@:2}"
}

# need_cargo_program CRATE VERSION
need_cargo_program() {
    install_once "$1" cargo install --locked --debug --root "$TOOLS/$1" "$1@$2"
    PATH=$TOOLS/$1/bin:$PATH
}

# need_component SUBCOMMAND COMPONENT: some installations of Rust leave these out.
need_component() {
    cargo "$1" --version >/dev/null 2>&1 || try_install rustup component add "$2" || cannot_run "$2 is missing"
}

need_namespaces() {
    need_programs unshare:util-linux
    [[ $(id -u) == 0 ]] && unshare --mount --net true ||
        cannot_run "this user may not create network namespaces and mounts"
}

# Exports the directories that contain the reference servers' binaries. Variables that are already set are left unchanged.
need_redis_releases() {
    if [[ -z ${REDIS_7_0:-} ]]; then
        need_debian redis-server
        REDIS_7_0=/usr/bin
    fi
    if [[ -z ${REDIS_8_8:-} ]]; then
        need_conda redis-8.8 redis-server=8.8
        REDIS_8_8=$TOOLS/redis-8.8/bin
    fi
    if [[ -z ${VALKEY_9_1:-} ]]; then
        need_conda valkey-9.1 valkey-server=9.1
        VALKEY_9_1=$TOOLS/valkey-9.1/bin
    fi
    export REDIS_7_0 REDIS_8_8 VALKEY_9_1
    need_version "$REDIS_7_0/redis-server" 7.0
    need_version "$REDIS_8_8/redis-server" 8.8
    need_version "$VALKEY_9_1/valkey-server" 9.1
}

need_version() {
    [[ $("$1" --version) == *" v=$2."* ]] || cannot_run "$1 is not of version $2"
}

# Installs BullMQ into tests/applications/target/node/node_modules.
need_bullmq() {
    need_programs python3 node:nodejs npm
    try_install tests/applications/run --install bullmq || cannot_run "BullMQ cannot be installed"
}

# The gems of tests/applications/ruby/gems.txt, in the same versions.
need_sidekiq() {
    need_debian ruby ruby-sidekiq ruby-redis-namespace
}

# Debian 12 does not package the redis-client gem. The Debian 13 package is pure Ruby, so it can be unpacked without modifying the
# system.
need_redis_client_gem() {
    ! ruby -e "gem 'redis-client'" 2>/dev/null || return 0
    install_once redis-client unpack_debian "$TOOLS/redis-client" trixie ruby-redis-client
    GEM_PATH=$TOOLS/redis-client/usr/share/rubygems-integration/all:$(gem env gempath)
    export GEM_PATH
}

# Unpacks Debian's Rust compiler for x86-64, with its standard library for arm64. Installing it would conflict with rustup.
need_debian_rust() {
    need_debian libedit2 libxml2 libz3-4
    install_once debian-rust unpack_debian "$TOOLS/debian-rust" bookworm \
        rustc-web libllvm22 libstd-rust-web-1.96 libstd-rust-web-dev:{amd64,arm64}
}

# unpack_debian FOLDER SUITE PACKAGE[:ARCHITECTURE]…
unpack_debian() (
    local package source='deb [arch=amd64,arm64 signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org'
    local options=(-o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1" -o APT::Architectures=amd64,arm64)
    mkdir -p "$1/lists/partial" && cd "$1" &&
        printf '%s\n' "$source/debian $2 main" "$source/debian-security $2-security main" >sources.list &&
        apt-get "${options[@]}" update && apt-get "${options[@]}" download "${@:3}" || return
    for package in ./*.deb; do
        dpkg-deb --extract "$package" . || return
    done
)
