//! Compiles Lua's string table and hash tables with the keyed hash of `src/keyed_hash.c`.
//!
//! Lua 5.1 has no setting for its hash functions. This script therefore takes two source files from
//! the `lua-src` crate, from which `mlua` builds Lua, edits a few lines and compiles them again.
//! The results define every symbol of the originals, so the linker never takes those from `mlua`'s
//! archive. No data structure changes. The tests in `src/tests/hashing.rs` fail if the originals
//! are linked instead.

#![allow(clippy::disallowed_methods, reason = "a build script reads and writes real files")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const PLAIN_HASH_LOOP: &str = "for (l1=l; l1>=step; l1-=step)  /* compute hash */
    h = h ^ ((h<<5)+(h>>2)+cast(unsigned char, str[l1-1]));";

/// The text to replace in each file, which must occur exactly once, and its replacement.
const EDITS: [(&str, &[(&str, &str)]); 2] = [
    (
        "lstring.c",
        &[
            // Look the string up by its keyed hash. Only a new string also needs the plain one.
            (PLAIN_HASH_LOOP, "h = string_hash(str, l);"),
            ("ts->tsv.len == l &&", "keyed_part(ts->tsv.hash) == h && ts->tsv.len == l &&"),
            ("newlstr(L, str, l, h)", "newlstr(L, str, l, with_plain_hash(h, str, l))"),
            // The position in the string table must depend only on the keyed bits.
            ("tb->size <= MAX_INT/2", "tb->size < 1 << KEYED_BITS"),
        ],
    ),
    (
        "ltable.c",
        &[
            ("hashpow2(t, (str)->tsv.hash)", "hashpow2(t, string_position(t, (str)->tsv.hash))"),
            ("hashmod(t, IntPoint(p))", "hashmod(t, pointer_position(t, p, IntPoint(p)))"),
            ("hashmod(t, a[0])", "hashmod(t, number_position(t, n, a[0]))"),
        ],
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/keyed_hash.c");
    println!("cargo::rerun-if-changed=src/keyed_hash.h");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let sources = find_lua_sources(&out)?;
    let mut build = cc::Build::new();
    for (file, edits) in EDITS {
        let mut text = fs::read_to_string(sources.join(file))?;
        for &(old, new) in edits {
            assert_eq!(text.matches(old).count(), 1, "{file} must contain `{old}` once");
            text = text.replace(old, new);
        }
        fs::write(out.join(file), format!("#include \"keyed_hash.h\"\n{text}"))?;
        build.file(out.join(file));
    }
    build.file("src/keyed_hash.c").include("src").include(sources).opt_level(2).warnings(false);
    build.link_lib_modifier("+whole-archive").compile("lua_keyed_hash");
    Ok(())
}

/// Asks Cargo where it has unpacked `lua-src`, which does not expose its location. The question is
/// about a package with only that dependency, because the workspace's metadata requires crates that
/// may not have been downloaded.
fn find_lua_sources(out: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let manifest = out.join("Cargo.toml");
    let package = "[package]\nname = 'probe'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n\
        [dependencies]\nlua-src = '550'\n[workspace]\n";
    fs::write(&manifest, package)?;
    // The lock file of an earlier build may name versions that are no longer in Cargo's cache.
    fs::write(out.join("Cargo.lock"), "")?;
    let output = Command::new(env::var("CARGO")?)
        .args(["metadata", "--offline", "--format-version=1", "--manifest-path"])
        .arg(manifest)
        .output()?;
    let metadata = String::from_utf8(output.stdout)?;
    let packages = metadata.split('"').filter_map(|text| text.strip_suffix("Cargo.toml"));
    let found = packages.map(|it| Path::new(it).join("lua-5.1.5")).find(|it| it.is_dir());
    let errors = String::from_utf8_lossy(&output.stderr);
    found.ok_or_else(|| format!("cannot find the sources of `lua-src`: {errors}").into())
}
