# Helpers sourced by `release`, `profile-guided-build`, `archive`, `debian-package` and `image`.
# shellcheck shell=bash disable=SC2034

deploy=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
target=$(realpath -m "${CARGO_TARGET_DIR:-$deploy/../target}")
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$deploy/../Cargo.toml")
platform=$(uname -m)-linux
umask 022

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# Prints the script's header comment and exits.
usage() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0" >&2
    exit 2
}

# install_programs PROGRAMS FOLDER: copies both programs without their symbols.
install_programs() {
    local program
    mkdir -p "$2"
    for program in aryavarth aryavarth-server; do
        [[ -x $1/$program ]] || fail "$1/$program is missing: run cargo build --profile dist"
        [[ $("$1/$program" --version) == *" $version" ]] || fail "$1/$program is not of version $version: build it again"
        strip -o "$2/$program" "$1/$program"
    done
}

# link_redis_names FOLDER PREFIX: the links point to PREFIXaryavarth and PREFIXaryavarth-server.
link_redis_names() {
    local name
    mkdir -p "$1"
    for name in redis valkey; do
        ln -s "$2aryavarth-server" "$1/$name-server"
        ln -s "$2aryavarth" "$1/$name-cli"
    done
}

# install_documents FOLDER
install_documents() {
    mkdir -p "$1"
    install -m 0644 "$deploy/README.md" "$deploy"/../{CHANGELOG.md,LICENSE*} "$1/"
    "$deploy/licenses" >"$1/THIRD-PARTY-LICENSES"
}

# needed_glibc FOLDER: the oldest version that has all symbols of the programs. Nothing for static programs.
needed_glibc() {
    { objdump -T "$1"/aryavarth{,-server} 2>/dev/null || true; } | sed -nE 's/.*GLIBC_([0-9.]+).*/\1/p' | sort -uV | tail -n 1
}
