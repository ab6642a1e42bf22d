//! Combines the replies of all leaders. Each function returns `None` if any reply is malformed.

use std::collections::BTreeMap;

use aryavarth_client::Info;
use aryavarth_keyspace::random::random;
use aryavarth_resp::{Protocol, Reply};

use super::PartReply;
use crate::proxy::replies::{parse_tagged_integer, skip_line};

pub(super) fn sum_replies(parts: &[PartReply], _: Protocol) -> Option<Vec<u8>> {
    Some(format!(":{}\r\n", total(parts, b':')?).into_bytes())
}

pub(super) fn concat_lists(parts: &[PartReply], _: Protocol) -> Option<Vec<u8>> {
    let header = format!("*{}\r\n", total(parts, b'*')?);
    let elements = parts.iter().map(|part| skip_line(&part.bytes));
    let pieces: Option<Vec<_>> = [Some(header.as_bytes())].into_iter().chain(elements).collect();
    Some(pieces?.concat())
}

fn total(parts: &[PartReply], tag: u8) -> Option<i64> {
    parts.iter().map(|part| parse_tagged_integer(&part.bytes, tag)).sum()
}

/// Picks one of the leaders' `RANDOMKEY` replies, weighted by the number of slots that each leader
/// covers.
pub(super) fn pick_random_key(parts: &[PartReply], _: Protocol) -> Option<Vec<u8>> {
    let has_key = |part: &&PartReply| {
        parse_tagged_integer(&part.bytes, b'$').is_some_and(|length| length >= 0)
    };
    let mut chosen = parts.first()?;
    let mut slots = 0;
    for part in parts.iter().filter(has_key) {
        slots += part.slots;
        if random() % slots < part.slots {
            chosen = part;
        }
    }
    Some(chosen.bytes.to_vec())
}

/// Adds up the lines of `INFO keyspace`.
pub(super) fn merge_keyspace_info(parts: &[PartReply], protocol: Protocol) -> Option<Vec<u8>> {
    let mut databases: BTreeMap<u16, [u128; 3]> = BTreeMap::new();
    for part in parts {
        let lines = str::from_utf8(&part.bytes).ok()?.lines();
        for (database, counts) in lines.filter_map(|it| it.strip_prefix("db")?.split_once(':')) {
            let count = |name: &str| Info::subfield(counts, name)?.parse::<u128>().ok();
            let [keys, expiring, time] = databases.entry(database.parse().ok()?).or_default();
            *keys += count("keys")?;
            *expiring += count("expires")?;
            *time += count("expires")? * count("avg_ttl")?;
        }
    }
    let mut text = "# Keyspace\r\n".to_owned();
    for (database, [keys, expiring, time]) in databases {
        let average = time.checked_div(expiring).unwrap_or(0);
        text += &format!("db{database}:keys={keys},expires={expiring},avg_ttl={average}\r\n");
    }
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, protocol).verbatim(&text);
    Some(bytes)
}
