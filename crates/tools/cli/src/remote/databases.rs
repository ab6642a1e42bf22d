//! Lists the databases that are in use on a server.

use std::collections::BTreeSet;

use super::cluster::{for_each_leader, retry_across_failovers};
use super::link::ServerConnection;
use crate::failure::Result;
use crate::store::IterationControl;

/// Returns the numbers of the non-empty databases, across all nodes if the server is a cluster.
pub fn databases(link: &mut ServerConnection) -> Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    retry_across_failovers(link, |link, _| {
        for_each_leader(link, |link| {
            found.extend(link.info("keyspace")?.databases().map(|(number, _)| number));
            Ok(IterationControl::Continue)
        })
    })?;
    Ok(found)
}
