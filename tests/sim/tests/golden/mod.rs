//! Golden tests of a cluster. Each script in `tests/scripts/*.txt` lists actions on nodes and
//! commands to send, along with the expected replies in the format of `redis-cli`.
//!
//! ```text
//! # A remark.
//! !start 1 2 3                   starts nodes, one after the other; the first one founds the cluster
//! @2                             from here on, a connection to node 2
//! @2 reader                      another one
//! > GET name
//! "john doe"
//! ~> GET name                    again and again, until it is answered as the script says
//! "jane doe"
//! ```
//!
//! Machines and their nodes are numbered in the order in which they join. Each script gets its own
//! simulated cluster, in which time advances only during waits and no random faults occur. The
//! placeholders `<any>`, `<98..100>` and `<lines>` match output that varies and is irrelevant to
//! the test. The following directives are available:
//!
//! ```text
//! !shards 3                      before the first node, as are these: its shards,
//! !growing 8                     or one, split as nodes join, so many at most,
//! !factor 3                      on how many nodes each is to be,
//! !routing forward               and whether requests are passed on
//! !replicated                    after these: the nodes form a replicated server
//! !table                         nodes, and where the shards are; ~!table until it is as the script says
//! !admin transfer all 2           what `aryavarth cluster transfer|drain|undrain|remove|…` asks a node for
//! !recover                       the plan of `aryavarth cluster recover`
//! !confirm                       confirms the last plan
//! !release 1                     nodes that start from now on have a release with this cluster version
//! !versions                      the cluster version that each running node knows
//! !ended 2                       whether it has exited on its own, and why
//! !crash 2                       loses its power; what was not synced is gone
//! !kill 2                        its process is killed
//! !pause 2, !resume 2            suspends or resumes its process
//! !cut 1 | 2 3                   nothing passes between these sides
//! !repair                        and all passes again
//! !clock 2 86400s                its wall clock is set a day ahead; 0s for right, -60s for a minute behind
//! !fill 1 2 3, !free 1 2 3       no byte is free on their disks; there is space again
//! !compact 1 2 3                 they compact their stores
//! !repairs 1s                    nodes that start from now on scrub in this period (0s: never), and replace themselves
//! !corrupt 2 text                flips a bit wherever its log has this text; with `text -9`, nine bytes before it
//! !wipe 2 text -9                overwrites the text, and nine bytes before it, with zeros
//! !forge 2 old new               changes this value under a valid checksum, or without `new` removes its key; or else sets the key `old`
//! !differences                   the comparisons of replicas by the node in use, and what its status says of them
//! !image 2, !rollback 2          takes an image of its disk; puts the image back while it is off
//! !exists 2 /node/segments       whether its disk has this file, or one below it
//! !launch 2                      starts a node without waiting for it; a later !start waits
//! !status                        the state of the cluster, as the node in use shows it
//! !problems                      the problems of this status, and why the node is not ready
//! !advice                        the steps that this status advises
//! !log text                      the warnings and errors of all nodes that contain this text
//! !slowest                       the longest wait for a reply since the last !slowest
//! !repeat 9 > GET k$n ; !table   these lines with $n from 001 to 009; prints each different output once, with $n again
//! !sleep 5ms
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
