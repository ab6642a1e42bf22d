//! Random sampling of element positions for `HRANDFIELD`, `SRANDMEMBER`, `ZRANDMEMBER` and `SPOP`.

use fastrand::Rng;

/// Uniformly samples `count` distinct positions below `length`, in ascending order. Returns all
/// positions if `count` exceeds `length`.
pub fn sample_distinct(count: usize, length: usize, random: &mut Rng) -> Vec<usize> {
    if count == 1 && length > 0 {
        return vec![random.usize(..length)];
    }
    let mut missing = count.min(length);
    let mut picked = Vec::with_capacity(missing);
    for position in 0..length {
        // This is selection sampling (Knuth's Algorithm S).
        if random.usize(..length - position) < missing {
            picked.push(position);
            missing -= 1;
        }
        if missing == 0 {
            break;
        }
    }
    picked
}

/// Yields the items at the given positions, which must be in ascending order.
pub fn select_at_positions<I: Iterator>(
    positions: impl IntoIterator<Item = usize>,
    items: I,
) -> impl Iterator<Item = I::Item> {
    let mut items = items;
    let mut next = 0;
    positions.into_iter().map_while(move |position| {
        let item = items.nth(position - next);
        next = position + 1;
        item
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_positions_are_picked_equally_often() {
        let mut random = Rng::with_seed(1);
        let mut picked = [0; 10];
        for _ in 0..10_000 {
            let positions = sample_distinct(3, 10, &mut random);
            assert!(positions.len() == 3 && positions.is_sorted_by(|one, other| one < other));
            positions.iter().for_each(|position| picked[*position] += 1);
        }
        assert!(picked.iter().all(|times| (2_700..3_300).contains(times)), "{picked:?}");
    }

    #[test]
    fn there_may_be_fewer_than_asked_for() {
        let mut random = Rng::with_seed(1);
        assert_eq!(sample_distinct(5, 3, &mut random), [0, 1, 2]);
        assert_eq!(sample_distinct(usize::MAX, 1, &mut random), [0]);
        for count in 0..3 {
            assert_eq!(sample_distinct(count, 0, &mut random), [0; 0]);
        }
        assert_eq!(sample_distinct(0, 3, &mut random), [0; 0]);
    }

    #[test]
    fn items_at_positions() {
        assert_eq!(select_at_positions([0, 2, 3], "abcde".chars()).collect::<String>(), "acd");
        assert_eq!(select_at_positions([4], "abcde".chars()).collect::<String>(), "e");
        assert_eq!(select_at_positions([], "abcde".chars()).count(), 0);
    }
}
