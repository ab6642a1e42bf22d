//! Lists the databases that are in use on a server.

use std::collections::BTreeSet;

use super::cluster::{across_failovers, at_each};
use super::link::Link;
use crate::failure::Result;
use crate::store::Flow;

/// Returns the numbers of the non-empty databases, across all nodes if the server is a cluster.
pub fn databases(link: &mut Link) -> Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    across_failovers(link, |link, _| {
        at_each(link, |link| {
            found.extend(link.info("keyspace")?.databases().map(|(number, _)| number));
            Ok(Flow::Continue)
        })
    })?;
    Ok(found)
}
