//! Implements `aryavarth cluster fork`. The command-line tool does not link the cluster code, so it
//! runs this binary with the following arguments:
//!
//! ```text
//!  --fork text|json DIRECTORY…
//! ```

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::process::ExitCode;

use aryavarth_diagnostics::exit::Exit;
use aryavarth_diagnostics::failure::{Failure, OutputStyle};
use aryavarth_node::{DataDir, ForkedCluster, ForkedNode, NodeError, fork};
use aryavarth_os::panics::exit_on_panic;
use aryavarth_server::Error;
use aryavarth_settings::Config;
use aryavarth_topology::Mode;
use serde_json::json;

/// The first command-line argument, which selects fork mode.
pub const MODE_FLAG: &str = "--fork";

pub fn main() -> ExitCode {
    exit_on_panic(Exit::Panicked.code().into());
    let arguments = aryavarth_diagnostics::arguments::original_arguments();
    let [_, _, style, directories @ ..] = arguments else {
        return Failure::new(Exit::Usage, "use `aryavarth cluster fork`")
            .report(OutputStyle::from_json_flag(false));
    };
    let style = OutputStyle::from_json_flag(style == "json");
    let data_dirs: Vec<DataDir> = directories.iter().map(DataDir::new).collect();
    match fork(&data_dirs, &Config::default().store_options()) {
        Ok(forked) => {
            let text = if style == OutputStyle::Json { to_json(&forked) } else { to_text(&forked) };
            // Ignore write errors, such as a closed pipe, because the cluster has already been
            // forked successfully.
            let _ = writeln!(io::stdout(), "{text}");
            ExitCode::SUCCESS
        }
        Err(NodeError::Store(error)) => Failure::from(error).report(style),
        Err(error) => super::failure(Error::Cluster(error)).report(style),
    }
}

fn to_json(forked: &ForkedCluster) -> String {
    let node = |it: &ForkedNode| {
        let shards: Vec<u16> = it.shards.iter().map(|shard| shard.0).collect();
        json!({"node": it.node.0, "directory": it.directory.to_string_lossy(), "shards": shards})
    };
    let nodes: Vec<_> = forked.nodes.iter().map(node).collect();
    let cluster = forked.topology.cluster_id().to_string();
    json!({"cluster": cluster, "origin": forked.origin.to_string(), "nodes": nodes}).to_string()
}

fn to_text(forked: &ForkedCluster) -> String {
    let cluster = forked.topology.cluster_id();
    let mut text = format!("Created cluster {cluster} from copies of cluster {}.\n", forked.origin);
    for ForkedNode { node, directory, shards } in &forked.nodes {
        let numbers: Vec<String> = shards.iter().map(ToString::to_string).collect();
        let role = match (forked.topology.mode(), numbers.len()) {
            (_, 0) => "receives its data from the others".to_owned(),
            (Mode::Replicated, _) => "has the newest data".to_owned(),
            (Mode::Sharded, 1) => format!("has the newest copy of shard {}", numbers[0]),
            (Mode::Sharded, _) => format!("has the newest copies of shards {}", numbers.join(", ")),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  node {node} in {} {role}", directory.display());
    }
    text + "Start a node on each of these directories, with a `join` setting that lists the new peer addresses.\n\
            Any further node must start with an empty directory: a copy that was not named here cannot join."
}
