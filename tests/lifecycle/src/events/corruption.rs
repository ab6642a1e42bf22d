//! Events that corrupt the files of nodes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use crate::failure::{Result, eventually, fail_with};
use crate::process::Server;
use crate::script::split_pipeline;
use crate::world::TestEnvironment;

/// On each node, flips a bit in a large hash, using a different field for each node. Then waits for
/// the scrub to repair the corruption. The scrub also compares the replicas, and must find no
/// differences in the data left by earlier events.
pub fn flip_bits(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let run = fastrand::u64(..);
    let field = |node: usize| format!("field-{run}-of-{node}");
    let mut writes = vec!["HSET flipped @pairs:0:100:100".to_owned()];
    // Use a long value, so that each field gets its own record. A short field would share a block
    // with other fields, and the next write would replace that block.
    let value = "x".repeat(300);
    writes.extend(
        (0..world.site.nodes.len()).map(|node| format!("HSET flipped {} {value}", field(node))),
    );
    world.write(&writes)?;
    let repairs = |node: &Server| node.log().matches("corrupt record repaired").count();
    let earlier: Vec<usize> = world.site.nodes.iter().map(repairs).collect();
    for (at, node) in world.site.nodes.iter().enumerate() {
        // Wait until the replica has applied the entry before corrupting it.
        let mut client = world.site.connect_to_node(at)?;
        client.call("READONLY")?;
        let read = format!("HGET flipped {}", field(at));
        eventually("a field on a replica", || Ok(client.call(&read)?.bytes().is_some()))?;
        flip(node, field(at).as_bytes())?;
    }
    world.site.configure("CONFIG SET scrub-period 1s")?;
    for (node, earlier) in world.site.nodes.iter().zip(earlier) {
        eventually("a repair", || Ok(repairs(node) > earlier))?;
    }
    world.write(&after)?;
    let is_alarmed =
        |log: String| log.contains("differs from the majority") || log.contains("differ without");
    if world.site.nodes.iter().map(Server::log).any(is_alarmed) {
        return fail_with("a comparison has found replicas that differ");
    }
    world.site.wait_until_healthy()
}

/// Flips a bit in the first record that contains `bytes`. Only one record is corrupted, because the
/// test event waits for only one repair. A second corrupt record, for example in the change stream,
/// could make the leader step down.
fn flip(node: &Server, bytes: &[u8]) -> Result {
    for entry in fs::read_dir(node.dir.join("segments"))? {
        let path = entry?.path();
        if path.extension().is_none_or(|ending| ending != "seg") {
            continue;
        }
        let file = File::options().write(true).open(&path)?;
        let contents = fs::read(&path)?;
        if let Some(offset) = contents.windows(bytes.len()).position(|window| window == bytes) {
            return Ok(file.write_all_at(&[bytes[0] ^ 1], offset as u64)?);
        }
    }
    fail_with("no segment has the field")
}
