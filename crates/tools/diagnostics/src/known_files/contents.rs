//! Finds the append-only files in a directory, and determines which Redis files contain data.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use super::OUTDATED_MANIFEST_LINE;

/// The start of the line that precedes each chunk of commands that the server adds to an
/// append-only file. The line ends with the length of the chunk, and Redis skips it.
pub const AOF_CHUNK_ANNOTATION: &str = "#aryavarth:";

/// Lists the base and incremental files in `folder` for the `appendfilename` given as `prefix`.
pub fn list_append_only_files(folder: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let end = name.to_str().and_then(|it| it.strip_prefix(prefix));
        let is_numbered = |end: &str| {
            let words: Vec<&str> = end.split('.').collect();
            matches!(words[..], ["", _, "base" | "incr", "rdb" | "aof"])
        };
        if end.is_some_and(|end| end.is_empty() || is_numbered(end)) {
            files.push(folder.join(name));
        }
    }
    Ok(files)
}

/// Returns whether a file contains data of its own. Commands appended by Aryavarth count as part
/// of their base file instead.
pub fn has_data(path: &Path) -> bool {
    match fs::metadata(path).map(|file| file.len()) {
        Ok(0) => false,
        Ok(length) if length == OUTDATED_MANIFEST_LINE.len() as u64 && is_outdated(path) => false,
        _ => !was_appended_by_aryavarth(path),
    }
}

fn is_outdated(path: &Path) -> bool {
    fs::read(path).is_ok_and(|text| text == OUTDATED_MANIFEST_LINE.as_bytes())
}

/// Returns whether all commands in a file were written by Aryavarth. A last chunk that a crash
/// has truncated or zero-filled is tolerated.
fn was_appended_by_aryavarth(path: &Path) -> bool {
    let walk = || -> io::Result<bool> {
        let mut file = BufReader::new(File::open(path)?);
        let mut line = Vec::new();
        loop {
            line.clear();
            file.by_ref().take(64).read_until(b'\n', &mut line)?;
            let text = String::from_utf8_lossy(&line);
            match text
                .strip_prefix(AOF_CHUNK_ANNOTATION)
                .and_then(|it| it.trim_end().parse::<u32>().ok())
            {
                Some(length) => file.seek_relative(length.into())?,
                None => {
                    let rest = text.trim_end_matches('\0');
                    return Ok(AOF_CHUNK_ANNOTATION.starts_with(rest)
                        || rest.starts_with(AOF_CHUNK_ANNOTATION));
                }
            }
        }
    };
    path.to_string_lossy().ends_with(".incr.aof") && walk().unwrap_or(false)
}
