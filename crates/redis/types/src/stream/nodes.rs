//! Computes the size of the radix tree in which Redis would keep a stream's blocks.
//!
//! ```text
//!  ids 5-0 and 5-1:  [15 shared bytes] ─▶ [0 1] ─┬▶ []     4 nodes: a common prefix, a branch
//!                                                └▶ []     and two leaves
//! ```

use super::id::StreamId;

/// Length of a radix tree key, in bytes.
const LENGTH: usize = StreamId::LENGTH;

/// Returns the number of nodes in a radix tree of `ids`, which must be sorted.
pub fn count_radix_nodes(ids: impl Iterator<Item = StreamId>) -> usize {
    let keys: Vec<u128> =
        ids.map(|id| (u128::from(id.millis) << 64) | u128::from(id.sequence)).collect();
    if keys.is_empty() { 1 } else { below(&keys, 0) }
}

/// Returns the number of nodes in the radix subtree that holds `keys`, all of which have the same
/// first `depth` bytes.
fn below(keys: &[u128], depth: usize) -> usize {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return 0 };
    let shared = (first ^ last).leading_zeros() as usize / 8;
    if depth == LENGTH {
        return 1;
    }
    if shared > depth {
        return 1 + below(keys, shared);
    }
    let byte = |key: &u128| (key >> (8 * (LENGTH - 1 - depth))) as u8;
    let branches = keys.chunk_by(|one, other| byte(one) == byte(other));
    1 + branches.map(|branch| below(branch, depth + 1)).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected counts come from Redis's `XINFO STREAM`, on streams with one entry per block.
    #[test]
    fn node_counts_match_redis() {
        let nodes = |ids: &[(u64, u64)]| {
            count_radix_nodes(
                ids.iter().map(|(millis, sequence)| StreamId::new(*millis, *sequence)),
            )
        };
        assert_eq!(nodes(&[]), 1);
        assert_eq!(nodes(&[(5, 0)]), 2);
        assert_eq!(nodes(&[(5, 0), (5, 1)]), 4);
        assert_eq!(nodes(&[(5, 0), (5, 1), (6, 0)]), 8);
        assert_eq!(nodes(&[(5, 0), (300, 0)]), 6);
        assert_eq!(nodes(&[(5, 0), (5, 256), (5, 257), (1 << 40, 7)]), 11);
        assert_eq!(nodes(&[(1, 1), (1 << 63, 2)]), 5);
        let many: Vec<_> = (1..300).map(|sequence| (1, sequence)).collect();
        assert_eq!(nodes(&many), 303);
    }
}
