//! Asks a Redis for the definitions of its search indexes, if their encoding in its snapshot is unknown.
//!
//! The answers are newer than the snapshot. That does no harm, as the commands for indexes in the stream can
//! be applied twice.

use std::collections::BTreeSet;

use aryavarth_client::{Connection, SearchIndex};
use aryavarth_indexer::Definition;
use aryavarth_resp::{Command, OwnedRequest, Value, cmd};
use aryavarth_settings::Config;

use super::follow::Failure;
use super::{Source, link, transport};

/// Maximum length of an answer, in bytes.
const MAX_ANSWER: u64 = 16 << 20;

/// The definition of each index of a master, or why it cannot be created here. `words` are the strings in the
/// snapshot's data on indexes. No command lists aliases, but they are among these.
///
/// # Errors
/// If the master does not answer.
pub(super) fn ask(
    master: &Source,
    config: &Config,
    words: &BTreeSet<Vec<u8>>,
) -> Result<Vec<Result<Definition, String>>, Failure> {
    let stream = transport::connect(master, config, config.repl_timeout.duration(), drop)?;
    let mut connection = Connection::new(stream).with_max_reply(MAX_ANSWER);
    let mut ask = |command: &Command| connection.ask(command);
    link::login(config).map(|login| ask(&login)).transpose()?;
    let list = ask(&cmd("FT._LIST"))?;
    if let Value::Error(error) = list {
        return Ok(vec![Err(format!("the search indexes cannot be listed: {error}"))]);
    }
    let mut definitions = Vec::new();
    for name in SearchIndex::names(&list) {
        let definition = SearchIndex::ask(&name, &mut ask)?.and_then(|index| {
            let words = OwnedRequest::of(index.words.iter().map(Vec::as_slice));
            Definition::new(&name, words).map_err(|error| error.to_string())
        });
        // It may have been dropped meanwhile.
        if definition.is_ok() || SearchIndex::names(&ask(&cmd("FT._LIST"))?).contains(&name) {
            let named = |why| format!("the search index \"{}\": {why}", name.escape_ascii());
            definitions.push(definition.map_err(named));
        }
    }
    for word in words.iter().filter(|word| Definition::check_name(word).is_ok()) {
        let name = SearchIndex::name_in(&ask(&cmd("FT.INFO").arg(word))?).filter(|it| it != word);
        for definition in definitions.iter_mut().flatten() {
            if name.as_ref() == Some(&definition.name) {
                definition.aliases.insert(word.clone());
            }
        }
    }
    Ok(definitions)
}
