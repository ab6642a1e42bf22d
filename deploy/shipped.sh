# Helpers sourced by the scripts that build and test the release artifacts.
# shellcheck shell=bash disable=SC2034

deploy=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
target=$(realpath -m "${CARGO_TARGET_DIR:-$deploy/../target}")
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$deploy/../Cargo.toml")
platform=$(uname -m)-linux
oldest_glibc=2.28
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
    local program architecture
    architecture=$(architecture_of "$1")
    mkdir -p "$2"
    for program in aryavarth aryavarth-server; do
        [[ -x $1/$program ]] || fail "$1/$program is missing: run cargo build --profile dist"
        [[ $("$1/$program" --version) == *" $version" ]] || fail "$1/$program is not of version $version: build it again"
        "$architecture-linux-gnu-strip" -o "$2/$program" "$1/$program"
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

# install_licenses PROGRAMS FOLDER: the programs of an unpacked archive come with their list of
# licenses, so they can be repackaged without Rust.
install_licenses() {
    install -D -m 0644 -t "$2" "$deploy"/../LICENSE*
    if [[ -f $1/../THIRD-PARTY-LICENSES ]]; then
        cat "$1/../THIRD-PARTY-LICENSES"
    else
        "$deploy/licenses"
    fi >"$2/THIRD-PARTY-LICENSES"
}

# install_documents PROGRAMS FOLDER
install_documents() {
    install_licenses "$1" "$2"
    install -m 0644 "$deploy/README.md" "$deploy/../CHANGELOG.md" "$2/"
}

# architecture_of PROGRAMS: prints the architecture in their ELF headers, as `uname -m` names it.
architecture_of() {
    case $(LC_ALL=C readelf --file-header "$1"/aryavarth{,-server} | sed -n 's/^ *Machine:.* //p' | xargs) in
    'X86-64 X86-64') echo x86_64 ;;
    'AArch64 AArch64') echo aarch64 ;;
    *) fail "$1 must contain aryavarth and aryavarth-server, both for x86-64 or both for arm64" ;;
    esac
}

# needed_glibc FOLDER: the oldest version that has all symbols of the programs. Nothing for static programs.
needed_glibc() {
    readelf --version-info --wide "$1"/aryavarth{,-server} |
        sed -nE 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.*GLIBC_([0-9]+\.[0-9]+).*/\1/p' | sort -uV | tail -n 1
}

# check_glibc PROGRAMS: fails if they would not run on the oldest glibc that we support.
check_glibc() {
    local needed
    needed=$(needed_glibc "$1")
    printf '%s\n' "$needed" "$oldest_glibc" | sort --version-sort --check=quiet ||
        fail "the programs in $1 need glibc $needed, but must run on $oldest_glibc"
}

# install_tool FUNCTION ARGUMENT…: calls a function of .ci/install.sh.
install_tool() {
    PYTHONPATH=$deploy/../bench python3 -c 'import sys, suite.tools; suite.tools.install(*sys.argv[1:])' "$@" >&2
}

# need_sysroot ARCHITECTURE: installs the oldest glibc that we support, for use by portable-cc.
need_sysroot() {
    install_tool need_conda "sysroot-$1" "sysroot_linux-${1#x86_}=$oldest_glibc"
    export PORTABLE_ARCHITECTURE=$1
    export PORTABLE_SYSROOT=$target/tools/sysroot-$1/$1-conda-linux-gnu/sysroot
}
