//! Golden tests of a cluster. Each script in `tests/scripts/*.txt` lists actions on nodes and
//! commands to send, along with the expected replies in the format of `redis-cli`.
//!
//! ```text
//! # A remark.
//! !start 1 2 3                   starts nodes in order; the first one bootstraps the cluster
//! @2                             sends the following commands to node 2
//! @2 reader                      switches to a second connection to node 2, named `reader`
//! > GET name
//! "john doe"
//! ~> GET name                    retries the command until it gets the expected reply
//! "jane doe"
//! ```
//!
//! Machines and their nodes are numbered in the order in which they join. Each script gets its own
//! simulated cluster, in which time advances only during waits and no random faults occur. The
//! placeholders `<any>`, `<98..100>` and `<lines>` match output that varies and is irrelevant to
//! the test. The following directives are available:
//!
//! ```text
//! Before the first node starts:
//! !shards 3                 sets a fixed number of shards
//! !growing 8                starts with one shard, which splits into at most 8 as nodes join
//! !factor 3                 sets the replication factor
//! !routing forward          makes nodes forward requests instead of redirecting them
//! !replicated               forms a replicated server; must follow the directives above
//!
//! At any time:
//! !table                    prints the nodes and shard placement; ~!table retries until it matches
//! !admin transfer all 2     sends the request of `aryavarth cluster transfer|drain|remove|…`
//! !recover                  prints the plan of `aryavarth cluster recover`
//! !confirm                  confirms the last recovery plan
//! !release 1                sets the cluster version supported by nodes that start from now on
//! !versions                 prints the cluster version known to each running node
//! !ended 2                  prints whether node 2 has exited on its own, and why
//! !crash 2                  cuts the node's power, which discards unsynced writes
//! !kill 2                   kills the node's process
//! !pause 2, !resume 2       suspends or resumes the node's process
//! !cut 1 | 2 3              partitions the network between these groups of nodes
//! !repair                   heals the partition
//! !clock 2 86400s           sets the node's wall clock a day ahead (0s: correct, -60s: behind)
//! !fill 1 2, !free 1 2      fills the nodes' disks, or frees the space again
//! !compact 1 2 3            compacts the nodes' stores
//! !repairs 1s               sets the scrub period (0s: never) and enables automatic replacement
//!                           for nodes that start from now on
//! !corrupt 2 text           flips a bit at each occurrence of the text in the node's log;
//!                           `text -9` flips a bit nine bytes earlier instead
//! !wipe 2 text -9           overwrites the text and the nine bytes before it with zeros
//! !forge 2 old new          replaces the value `old` with `new`, keeping checksums valid; without
//!                           `new`, deletes the key; if no value matches, creates the key `old`
//! !differences              prints the results of the current node's replica comparisons
//! !image 2, !rollback 2     saves an image of the node's disk, or restores it to the stopped node
//! !exists 2 /node/segments  prints whether the node has a file at or below this path
//! !launch 2                 starts a node without waiting for it; a later !start waits
//! !status                   prints the cluster status according to the current node
//! !problems                 prints the problems in the status, and why the node is not ready
//! !advice                   prints the actions that the status recommends
//! !log text                 prints every node's warnings and errors that contain the text
//! !slowest                  prints the highest request latency since the last !slowest
//! !repeat 9 > GET k$n ; …   runs the `;`-separated lines with $n from 001 to 009, and prints each
//!                           distinct output once, with the number replaced by $n
//! !sleep 5ms                advances simulated time
//! ```

#![allow(clippy::unwrap_used)]

mod catching_up;
mod copies;
mod lasting_faults;
mod leases;
mod node_logs;
mod recovery;
mod script;
mod transfers;

use std::path::Path;

#[test]
fn clusters_answer_as_the_scripts_say() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    aryavarth_testkit::golden::check_golden_scripts(&scripts, script::run);
}
