//! Queries Redis for its search index definitions when their encoding in its snapshot is not
//! recognized.
//!
//! The replies are newer than the snapshot. This is harmless, because the index commands in the
//! replication stream are idempotent.

use std::collections::BTreeSet;

use aryavarth_client::{Connection, SearchIndex};
use aryavarth_indexer::IndexDefinition;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_settings::Config;
use aryavarth_types::catalog::IndexEntry;

use super::follow::ReplicationFailure;
use super::{ReplicaOfAddress, link, transport};

/// Maximum length of an answer, in bytes.
const MAX_ANSWER: u64 = 16 << 20;

/// Returns the definition of each of a master's indexes, or the reason why it cannot be created
/// here. There is no command that lists aliases, so each string in `words` is tried as a possible
/// alias. These strings come from the index data in the snapshot.
///
/// # Errors
/// Fails if the master does not respond.
pub(super) fn fetch_definitions(
    master: &ReplicaOfAddress,
    config: &Config,
    words: &BTreeSet<Vec<u8>>,
) -> Result<Vec<Result<IndexDefinition, String>>, ReplicationFailure> {
    let stream = transport::connect(master, config, config.repl_timeout.duration(), drop)?;
    let mut connection = Connection::new(stream).with_max_reply_size(MAX_ANSWER);
    let mut ask = |command: &Command| connection.request(command);
    link::auth_command(config).map(|login| ask(&login)).transpose()?;
    let list = ask(&cmd("FT._LIST"))?;
    if let Value::Error(error) = list {
        return Ok(vec![Err(format!("the search indexes cannot be listed: {error}"))]);
    }
    let mut definitions = Vec::new();
    for name in SearchIndex::parse_index_names(&list) {
        let definition = SearchIndex::fetch(&name, &mut ask)?.and_then(|index| {
            let SearchIndex { words, synonyms, .. } = index;
            let entry =
                IndexEntry { name: name.clone(), aliases: BTreeSet::new(), words, synonyms };
            IndexDefinition::from_entry(&entry).map_err(|error| error.to_string())
        });
        // Ignore a failure if the index has been dropped since it was listed.
        if definition.is_ok()
            || SearchIndex::parse_index_names(&ask(&cmd("FT._LIST"))?).contains(&name)
        {
            let named = |why| format!("the search index \"{}\": {why}", name.escape_ascii());
            definitions.push(definition.map_err(named));
        }
    }
    for word in words.iter().filter(|word| IndexDefinition::check_name_length(word).is_ok()) {
        let name =
            SearchIndex::name_from_info(&ask(&cmd("FT.INFO").arg(word))?).filter(|it| it != word);
        for definition in definitions.iter_mut().flatten() {
            if name.as_ref() == Some(&definition.name) {
                definition.aliases.insert(word.clone());
            }
        }
    }
    Ok(definitions)
}
