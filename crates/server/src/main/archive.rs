//! The work of `aryavarth backups` and `aryavarth restore URL`. Prints one JSON object for that program.
//!
//! ```text
//!  --archive list|verify URL
//!  --archive restore URL HISTORY DIRECTORY end|TIME|POSITION PREFIX
//! ```

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use aryavarth_archive::{
    Archive, Catalog, Error, History, Moment, ObjectStorage, Plan, Result, Until,
};
use aryavarth_exit::exit::Exit;
use aryavarth_server::end_process_on_panic;
use aryavarth_server::restore::restore;
use serde_json::{Value, json};

/// The first argument.
pub const WORD: &str = "--archive";

pub fn main() -> ExitCode {
    end_process_on_panic(Exit::Panicked.code().into());
    let words: Vec<OsString> = std::env::args_os().skip(2).collect();
    let (answer, exit) = match run(&words) {
        Ok(answer) => (answer, Exit::Done),
        Err(error) => (json!({ "error": error.to_string() }), exit_of(&error)),
    };
    let exit = writeln!(std::io::stdout(), "{answer}").map_or(Exit::Io, |()| exit);
    ExitCode::from(exit.code())
}

fn exit_of(error: &Error) -> Exit {
    match error {
        Error::Url(_) | Error::Until(_) | Error::Ambiguous(_) => Exit::Usage,
        Error::Missing(_) | Error::Corrupt(_) => Exit::Damage,
        Error::NoFull | Error::Gap { .. } | Error::LogEnds { .. } | Error::NoLog(_) => {
            Exit::ChangesLost
        }
        Error::Empty => Exit::NoStore,
        Error::Storage(_) | Error::Diverged(_) | Error::Server(_) => Exit::Io,
    }
}

fn run(words: &[OsString]) -> Result<Value> {
    let misused = || Error::Server("use `aryavarth backups` or `aryavarth restore`".to_owned());
    let [task, url, rest @ ..] = words else { return Err(misused()) };
    let root = Archive::new(ObjectStorage::open(&url.to_string_lossy(), || false)?);
    match (task.to_str(), rest) {
        (Some(task @ ("list" | "verify")), []) => {
            let list = |History { id, archive, catalog }| {
                let corrupt = if task == "verify" { archive.verify(&catalog)? } else { Vec::new() };
                Ok(listing(&id, &catalog, &corrupt))
            };
            let all = root.histories()?.into_iter().map(list).collect::<Result<Vec<Value>>>()?;
            if all.is_empty() { Err(Error::Empty) } else { Ok(all.into()) }
        }
        (Some("restore"), [history, directory, until, prefix]) => {
            let until =
                if until == "end" { Until::End } else { Until::parse(&until.to_string_lossy())? };
            let history = history.to_string_lossy();
            let History { id, archive, catalog } =
                root.select(Some(&*history).filter(|id| !id.is_empty()))?;
            let plan = Plan::new(&catalog, until)?;
            let keys = restore(&archive, &plan, directory.as_ref(), prefix.as_encoded_bytes())?;
            Ok(json!({ "keys": keys, "time": Moment(plan.end.time).to_string(), "history": id }))
        }
        _ => Err(misused()),
    }
}

fn listing(id: &str, catalog: &Catalog, corrupt: &[Error]) -> Value {
    let text = |time: u64| Moment(time).to_string();
    let mut fulls = Vec::new();
    fulls.extend(catalog.fulls.iter().map(|it| (it.time, it.attempt.shard, "complete")));
    fulls.extend(
        catalog
            .broken
            .iter()
            .map(|it| (it.time, it.attempt.shard, "incomplete: a piece is missing")),
    );
    fulls.extend(
        catalog.unfinished().map(|it| (it.began, it.shard, "incomplete: running or interrupted")),
    );
    fulls.sort_unstable();
    let fulls = fulls
        .iter()
        .map(|(time, shard, state)| json!({ "shard": shard, "time": text(*time), "state": state }));
    let windows = Plan::windows(catalog).into_iter();
    let windows = windows.map(|it| json!({ "from": text(*it.start()), "to": text(*it.end()) }));
    json!({
        "history": id,
        "full_backups": fulls.collect::<Vec<_>>(),
        "restorable": windows.collect::<Vec<_>>(),
        "end_unreachable": Plan::new(catalog, Until::End).err().map(|error| error.to_string()),
        "corrupt": corrupt.iter().map(Error::to_string).collect::<Vec<_>>(),
    })
}
