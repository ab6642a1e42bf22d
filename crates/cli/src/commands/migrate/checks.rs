//! Finds what the new server cannot take over, before anything is changed.

use aryavarth_resp::{Value, cmd};
use indicatif::HumanBytes;

use super::servers::{Source, Target, setting};
use crate::arguments::Migrate;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{Style, counted};
use crate::progress::{Progress, Unit};
use crate::remote::{Effect, Link, Pages, Selection, unexpected};

/// Number of keys that an error names.
const EXAMPLES: usize = 5;
/// Number of bytes of a key that an error shows.
const SHOWN: usize = 60;
/// The replies to `TYPE` that belong to no module.
const TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];

/// Returns the number of keys of the source.
pub(super) fn run(
    source: &mut Source,
    target: &mut Target,
    arguments: &Migrate,
    style: Style,
) -> Result<u64> {
    check_target(source, target, arguments)?;
    warn_of_size(source, target, style);
    let databases = setting(&mut target.link, "databases")?.unwrap_or(u64::MAX);
    if let Some((number, _)) = source.info.databases().find(|(number, _)| *number >= databases) {
        let text =
            format!("the old server uses database {number}, and the new one has {databases}");
        return Err(Failure::new(Exit::Input, text).hinted(Exit::Input, "raise `databases`"));
    }
    let total = source.info.databases().map(|(_, keys)| keys).sum();
    let mut search = KeySearch {
        longest_key: setting(&mut target.link, "max-key-length")?.unwrap_or(u64::MAX),
        progress: Progress::new("checking", Unit::Entries),
        seen: 0,
        total,
        refused: 0,
        examples: Vec::new(),
    };
    for (database, _) in source.info.databases() {
        source.link.select(database)?;
        search.check_database(&mut source.link, database)?;
    }
    if search.refused == 0 {
        return Ok(total);
    }
    let (keys, examples) = (counted(search.refused, "key"), search.examples.join("; "));
    let text = format!("{keys} cannot be taken over: {examples}");
    Err(Failure::new(Exit::Input, text).hinted(Exit::Input, "remove or rename them, and try again"))
}

/// Fails if data of the target would be lost.
fn check_target(source: &Source, target: &Target, arguments: &Migrate) -> Result<()> {
    let name = target.link.name();
    if source.info.get("run_id") == target.info.get("run_id") {
        let failure = Failure::new(Exit::Usage, format!("{name} cannot follow itself"));
        return Err(failure.hinted(Exit::Usage, "name the server that takes over with --to"));
    }
    let keys: u64 = target.info.databases().map(|(_, keys)| keys).sum();
    if keys > 0 && !arguments.replace && !target.follows(source) {
        let failure = Failure::new(Exit::NotEmpty, format!("{name} has {}", counted(keys, "key")));
        return Err(failure.hinted(Exit::NotEmpty, "--replace erases all its data"));
    }
    Ok(())
}

/// Only warns, because most data is smaller here than in the memory of Redis.
fn warn_of_size(source: &Source, target: &Target, style: Style) {
    let size = source.info.number("used_memory_dataset").unwrap_or(0);
    for (field, what) in [("aryavarth_disk_free_bytes", "free disk"), ("maxmemory", "maxmemory")] {
        if let Some(room) = target.info.number(field).filter(|room| (1..size).contains(room)) {
            let (size, room) = (HumanBytes(size), HumanBytes(room));
            let text =
                format!("the old server has {size} of data, and the new one {room} of {what}");
            warn(style, Exit::DiskFull, &text);
        }
    }
}

/// Looks at the name and the type of each key.
struct KeySearch {
    /// In bytes.
    longest_key: u64,
    progress: Progress,
    seen: u64,
    total: u64,
    refused: u64,
    examples: Vec<String>,
}

impl KeySearch {
    fn check_database(&mut self, link: &mut Link, database: u64) -> Result<()> {
        let modules = link.try_ask(&cmd("MODULE").arg("LIST"), Effect::Reads)?;
        let may_have_modules = !matches!(modules, Value::Array(list) if list.is_empty());
        let mut pages = Pages::of(Selection::default());
        while let Some(keys) = pages.next(link)? {
            let mut types = if may_have_modules { types(link, &keys)? } else { Vec::new() };
            types.resize(keys.len(), TYPES[0].to_owned());
            for (key, type_name) in keys.iter().zip(types) {
                if !TYPES.contains(&type_name.as_str()) {
                    self.refuse(database, key, &format!("has the type {type_name} of a module"));
                } else if key.is_empty() {
                    self.refuse(database, key, "is empty");
                } else if key.len() as u64 > self.longest_key {
                    self.refuse(database, key, "is longer than max-key-length");
                }
            }
            self.seen += keys.len() as u64;
            self.progress.update(self.seen, Some(self.total));
        }
        Ok(())
    }

    fn refuse(&mut self, database: u64, key: &[u8], why: &str) {
        self.refused += 1;
        if self.examples.len() < EXAMPLES {
            let key = key[..key.len().min(SHOWN)].escape_ascii();
            self.examples.push(format!("\"{key}\" in database {database} {why}"));
        }
    }
}

fn types(link: &mut Link, keys: &[Vec<u8>]) -> Result<Vec<String>> {
    let mut requests = Vec::new();
    keys.iter().for_each(|key| cmd("TYPE").arg(key).pack_into(&mut requests));
    link.send(&requests).map_err(|broken| link.lost(&broken, Effect::Reads))?;
    let type_name = |_| match link.answer(Effect::Reads)? {
        Value::Simple(name) => Ok(name),
        other => Err(unexpected("TYPE", &other, link.name())),
    };
    keys.iter().map(type_name).collect()
}
