//! Checks elements of unknown origin, such as those of a backup, before they are stored.

use super::{
    CollectionPart, ElementRef, HASH_LENGTH, decode_name_suffix, decode_owner,
    decode_position_suffix, decode_score_suffix, encode_name_suffix, split_deadline,
};
use crate::{chunks, json, module, stream};

impl ElementRef<'_> {
    /// Returns whether this element is well-formed on its own. It may still be inconsistent with
    /// the rest of its collection. Sets, hashes and sorted sets all use the `Names` part, so the
    /// element alone does not reveal the collection's type.
    pub fn is_valid(self) -> bool {
        let suffix = self.suffix();
        let value = self.value;
        let has_name = |suffix: &[u8]| {
            suffix.len() >= HASH_LENGTH && encode_name_suffix(decode_name_suffix(suffix)) == suffix
        };
        let is_in = |part| self.belongs_to_part(part);
        if is_in(CollectionPart::Names) {
            has_name(suffix)
        } else if is_in(CollectionPart::Expiring) {
            has_name(suffix) && split_deadline(value).is_some()
        } else if is_in(CollectionPart::Deadlines) {
            split_deadline(suffix).is_some() && value.is_empty()
        } else if is_in(CollectionPart::Scores) {
            let score = decode_score_suffix(suffix).map(|(score, _)| score);
            score.is_some_and(|score| !score.is_nan()) && value.is_empty()
        } else if is_in(CollectionPart::Items) {
            decode_position_suffix(suffix).is_some()
        } else if is_in(CollectionPart::Chunks) {
            chunks::chunk_start_offset(self, 0).is_some()
        } else if is_in(CollectionPart::Body) {
            module::chunk_start(self).is_some()
        } else if is_in(CollectionPart::Nodes) {
            json::tree::is_valid_element(suffix, value)
        } else if is_in(CollectionPart::Stream) {
            stream::is_valid_element(suffix, value)
        } else {
            is_in(CollectionPart::Owner) && suffix.is_empty() && decode_owner(value).is_some()
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;

    use super::*;
    use crate::elements::{
        CollectionId, encode_position_suffix, encode_score_suffix, prefix_with_deadline,
    };
    use crate::hash::Hash;
    use crate::list::{List, ListEnd};
    use crate::sorted_set::SortedSet;
    use crate::stream::{Group, Groups, Stream, StreamId};
    use crate::types::Collection;

    fn is_valid(part: CollectionPart, suffix: &[u8], value: &[u8]) -> bool {
        let key = CollectionId::new(Slot::for_key(b"key"), 1).element_key(part, suffix);
        ElementRef { key: &key, value }.is_valid()
    }

    fn elements(collection: &impl Collection) -> usize {
        let mut count = 0;
        collection.scatter(&mut |part, suffix, value| {
            assert!(is_valid(part, suffix, value), "{part:?} {}", suffix.escape_ascii());
            count += 1;
        });
        count
    }

    #[test]
    fn stored_elements_are_valid() {
        let long = [b'x'; 100];
        let mut hash = Hash::default();
        hash.set(b"a", &long, None);
        hash.set(b"b", b"", Some(aryavarth::UnixMillis(7)));
        assert_eq!(elements(&hash), 3);
        let sorted = [(&long[..], -1.5), (b"b", f64::INFINITY)];
        assert_eq!(elements(&sorted.into_iter().collect::<SortedSet>()), 4);
        let mut list = List::default();
        list.push(ListEnd::Right, [&[b'x'; 9000][..], b""].into_iter());
        assert_eq!(elements(&list), 2);
        let mut stream = Stream::default();
        (1..=150).for_each(|id| stream.append(StreamId::new(id, 0), &[b"f", b"v"]));
        let mut group = Group::default();
        group.create_consumer_at(0, b"consumer", 5);
        stream.set_groups(&Groups::from([(b"g".to_vec(), group)]));
        // Expect one state record, two blocks stored in five pieces, one group and one consumer.
        assert_eq!(elements(&stream), 8);
    }

    #[test]
    fn malformed_elements_are_found() {
        for (part, suffix, value) in [
            (CollectionPart::Names, &b"short"[..], &b""[..]),
            (CollectionPart::Names, b"12345678name", b""),
            (CollectionPart::Expiring, &encode_name_suffix(b"name"), b"short"),
            (
                CollectionPart::Deadlines,
                &prefix_with_deadline(aryavarth::UnixMillis(1), b"name"),
                b"x",
            ),
            (CollectionPart::Scores, &encode_score_suffix(f64::NAN, b"a"), b""),
            (CollectionPart::Scores, &encode_score_suffix(1.0, b"a"), b"x"),
            (CollectionPart::Items, b"short", b""),
            (CollectionPart::Chunks, &encode_position_suffix(1), b"x"),
            (CollectionPart::Chunks, &encode_position_suffix(4096), b""),
            (CollectionPart::Stream, &[0], b"short"),
            (CollectionPart::Stream, &[1; 17], b"\x07\0\0\0\0\0\xff"),
            (CollectionPart::Stream, &[9], b""),
            (CollectionPart::Owner, b"x", b"\0\0key"),
        ] {
            assert!(!is_valid(part, suffix, value), "{part:?} {}", suffix.escape_ascii());
        }
    }
}
