//! Tests streams against encodings and counts recorded from Redis, and against a model using random
//! operations.

use aryavarth_testkit::quick_or_full;
use proptest::prelude::*;

use super::*;
use crate::types::RedisConvertible;

const fn id(millis: u64, sequence: u64) -> StreamId {
    StreamId::new(millis, sequence)
}

fn fields(entry: &StreamBlockEntry<'_>) -> Vec<Vec<u8>> {
    entry.fields().map(|item| item.text().into_owned()).collect()
}

fn stored(stream: &Stream<'static>) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.encode(&mut bytes);
    assert_eq!(bytes.len(), stream.encoded_length());
    bytes
}

/// The expected listpack is taken from Redis's `DUMP` output after the same commands.
#[test]
fn block_encoding_matches_redis() {
    let mut stream = Stream::default();
    stream.append(id(5, 3), &[b"name", b"john", b"age", b"30"]);
    stream.append(id(5, 4), &[b"name", b"jane", b"age", b"3000000"]);
    stream.append(id(7, 0), &[b"x", b"y"]);
    assert!(stream.delete(id(5, 4)));
    assert!(!stream.delete(id(5, 4)));

    let expected =
        b"\x4e\x00\x00\x00\x19\x00\x02\x01\x01\x01\x02\x01\x84name\x05\x83age\x04\x00\x01\
        \x02\x01\x00\x01\x00\x01\x84john\x05\x1e\x01\x05\x01\
        \x03\x01\x00\x01\x01\x01\x84jane\x05\xf2\xc0\xc6\x2d\x04\x05\x01\
        \x00\x01\x02\x01\xdf\xfd\x02\x01\x01\x81x\x02\x81y\x02\x06\x01\xff";
    assert!(stored(&stream).ends_with(expected));
    assert_eq!(stream.count(), 2);
    assert_eq!(stream.max_deleted_id, id(5, 4));
    assert_eq!(fields(&stream.last().unwrap()), [b"x", b"y"]);
}

/// The expected block and trim counts were recorded from Redis for streams of 300 entries.
#[test]
fn blocks_end_where_redis_ends_them() {
    for (length, blocks, trimmed) in
        [(10, 3, 200), (50, 5, 136), (100, 9, 180), (1000, 75, 200), (5000, 300, 200)]
    {
        let mut stream = Stream::default();
        let value = vec![b'x'; length];
        (1..=300).for_each(|millis| stream.append(id(millis, 0), &[b"f", &value]));
        assert_eq!(stream.block_count(), blocks, "{length}");
        let precision =
            TrimPrecision::Blocks { limit: Some(BlockSizeLimits::LARGEST.trim_limit()) };
        assert_eq!(
            stream.trim(TrimOptions { threshold: TrimThreshold::Length(100), precision }),
            trimmed
        );
        assert_eq!(stream.count(), 300 - trimmed);
    }
}

#[test]
fn approximate_trimming_has_a_limit() {
    let mut stream = Stream::default();
    (1..=1000).for_each(|millis| stream.append(id(millis, 0), &[b"f", b"v"]));
    let mut trim = |threshold, limit| {
        stream.trim(TrimOptions { threshold, precision: TrimPrecision::Blocks { limit } })
    };
    assert_eq!(trim(TrimThreshold::Length(555), Some(30)), 0);
    assert_eq!(trim(TrimThreshold::Length(555), Some(250)), 200);
    assert_eq!(trim(TrimThreshold::Length(555), None), 200);
    assert_eq!(trim(TrimThreshold::Id(id(501, 0)), None), 100);
    assert_eq!(trim(TrimThreshold::Id(id(700, 0)), None), 100);
}

#[test]
fn ids_of_new_entries() {
    let mut stream = Stream::default();
    assert_eq!(stream.next_id(RequestedId::InMillisecond(0), 9), Ok(id(0, 1)));
    assert_eq!(stream.next_id(RequestedId::Given(id(0, 0)), 9), Err(IdAssignmentError::NotHigher));
    stream.last_id = id(5, u64::MAX);
    assert_eq!(stream.next_id(RequestedId::Automatic, 9), Ok(id(9, 0)));
    assert_eq!(stream.next_id(RequestedId::Automatic, 5), Ok(id(6, 0)));
    assert_eq!(stream.next_id(RequestedId::InMillisecond(5), 9), Err(IdAssignmentError::NotHigher));
    assert_eq!(stream.next_id(RequestedId::InMillisecond(4), 9), Err(IdAssignmentError::NotHigher));
    assert_eq!(stream.next_id(RequestedId::InMillisecond(7), 9), Ok(id(7, 0)));
    stream.last_id = StreamId::MAX;
    assert_eq!(stream.next_id(RequestedId::Automatic, 9), Err(IdAssignmentError::Exhausted));
    assert_eq!(RequestedId::parse(b"7-*"), Ok(RequestedId::InMillisecond(7)));
    assert_eq!(RequestedId::parse(b"-*"), Err(IdError::Invalid));
}

#[test]
fn consumers_keep_their_pending_entries() {
    let mut group = Group { entries_read: Some(3), last_id: id(9, 9), ..Group::default() };
    for name in [b"m", b"z", b"a"] {
        let place = group.find_consumer(name).unwrap_err();
        group.create_consumer_at(place, name, 50);
        let millis = u64::from(name[0]);
        let pending =
            PendingEntry { consumer: place, delivered_at: 600 - millis as i64, deliveries: 1 };
        group.pending.insert(id(millis, millis), pending);
    }
    group.consumers[0].active_at = Some(70);
    let owners = |group: &Group| -> Vec<(u64, Vec<u8>)> {
        let name = |pending: &PendingEntry| group.consumers[pending.consumer].name.clone();
        group.pending.iter().map(|(id, pending)| (id.millis, name(pending))).collect()
    };
    let expected = [b"a", b"m", b"z"].map(|name| (u64::from(name[0]), name.to_vec()));
    assert_eq!(owners(&group), expected);

    let groups =
        Groups::from([(b"1".to_vec(), group.clone()), (b"two".to_vec(), Group::default())]);
    let mut stream = Stream::default();
    stream.set_groups(&groups);
    let bytes = stored(&stream);
    assert_eq!(Stream::parse(&bytes).unwrap().groups(), Some(groups));

    let object = stream.clone().into_object();
    assert_eq!(Stream::from_object(object).map(|stream| stored(&stream)), Some(bytes));

    assert_eq!(group.remove_consumer_at(1), 1);
    assert_eq!(owners(&group), [expected[0].clone(), expected[2].clone()]);
    assert_eq!(group.pending_counts(), [1, 1]);
}

#[test]
fn a_group_knows_its_lag_unless_entries_ahead_are_deleted() {
    let mut stream = Stream::default();
    (1..=5).for_each(|millis| stream.append(id(millis, 0), &[b"f", b"v"]));
    let mut group = Group::default();
    assert_eq!(StreamBounds::from_stream(&stream).lag(&group), Some(5));
    StreamBounds::from_stream(&stream).record_delivery(&mut group, id(1, 0));
    StreamBounds::from_stream(&stream).record_delivery(&mut group, id(2, 0));
    assert_eq!(
        (group.entries_read, StreamBounds::from_stream(&stream).lag(&group)),
        (Some(2), Some(3))
    );
    stream.delete(id(4, 0));
    assert_eq!(StreamBounds::from_stream(&stream).lag(&group), None);
    StreamBounds::from_stream(&stream).record_delivery(&mut group, id(3, 0));
    assert_eq!(group.entries_read, None);
    StreamBounds::from_stream(&stream).record_delivery(&mut group, id(5, 0));
    assert_eq!(
        (group.entries_read, StreamBounds::from_stream(&stream).lag(&group)),
        (Some(5), Some(0))
    );
}

#[test]
fn a_group_before_all_entries_lags_by_their_number() {
    let mut stream = Stream::default();
    (2..=5).for_each(|millis| stream.append(id(millis, 0), &[b"f", b"v"]));
    stream.delete(id(2, 0));
    let group = Group { last_id: id(1, 0), ..Group::default() };
    assert_eq!(StreamBounds::from_stream(&stream).lag(&group), Some(3));
}

#[test]
fn trimmed_entries_do_not_count_as_lag() {
    let mut stream = Stream::default();
    (1..=5).for_each(|millis| stream.append(id(millis, 0), &[b"f", b"v"]));
    let mut group = Group::default();
    StreamBounds::from_stream(&stream).record_delivery(&mut group, id(1, 0));
    for (length, lag) in [(4, 4), (1, 1), (0, 0)] {
        stream.trim(exact(TrimThreshold::Length(length)));
        assert_eq!(StreamBounds::from_stream(&stream).lag(&group), Some(lag));
    }
}

#[derive(Clone, Debug)]
enum Change {
    Append { after: u64, names: u8, length: usize },
    Delete(usize),
    TrimLength(usize),
    TrimId(usize),
    Reload,
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (0..3u64, 0..3u8, 0..600usize)
            .prop_map(|(after, names, length)| Change::Append { after, names, length }),
        2 => any::<usize>().prop_map(Change::Delete),
        1 => (0..40usize).prop_map(Change::TrimLength),
        1 => any::<usize>().prop_map(Change::TrimId),
        1 => Just(Change::Reload),
    ]
}

fn exact(threshold: TrimThreshold) -> TrimOptions {
    TrimOptions { threshold, precision: TrimPrecision::Exact }
}

type Model = Vec<(StreamId, Vec<Vec<u8>>)>;

fn shown<'a>(entries: impl Iterator<Item = StreamBlockEntry<'a>>) -> Model {
    entries.map(|entry| (entry.id, fields(&entry))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(24, 256)))]

    #[test]
    fn a_stream_behaves_like_a_plain_list(changes in prop::collection::vec(change(), 0..200), ends: (usize, usize)) {
        let mut stream = Stream::default();
        let mut model = Model::new();
        let pick = |model: &Model, number: usize| {
            model.get(number % model.len().max(1)).map_or(id(3, 1), |entry| entry.0)
        };
        for change in changes {
            match change {
                Change::Append { after, names, length } => {
                    let next = match after {
                        0 => stream.last_id.next().unwrap(),
                        after => id(stream.last_id.millis + after, 0),
                    };
                    let value = vec![b'7'; length];
                    let names: &[&[u8]] = match names {
                        0 => &[b"a"],
                        1 => &[b"12"],
                        _ => &[b"a", b"-5", b"b"],
                    };
                    let mut entry = names.to_vec();
                    entry.push(&value);
                    stream.append(next, &entry);
                    model.push((next, entry.iter().map(|text| text.to_vec()).collect()));
                }
                Change::Delete(number) => {
                    let gone = pick(&model, number);
                    let before = model.len();
                    model.retain(|entry| entry.0 != gone);
                    prop_assert_eq!(stream.delete(gone), model.len() < before);
                }
                Change::TrimLength(length) => {
                    let excess = model.len().saturating_sub(length);
                    model.drain(..excess);
                    prop_assert_eq!(stream.trim(exact(TrimThreshold::Length(length))), excess);
                }
                Change::TrimId(number) => {
                    let first = pick(&model, number);
                    model.retain(|entry| entry.0 >= first);
                    stream.trim(exact(TrimThreshold::Id(first)));
                }
                Change::Reload => stream = Stream::decode(&stored(&stream)).unwrap(),
            }
            prop_assert_eq!(stream.count(), model.len());
        }
        prop_assert_eq!(shown(stream.range(StreamId::MIN, StreamId::MAX)), model.clone());
        let from = pick(&model, ends.0);
        let to = pick(&model, ends.1);
        model.retain(|entry| entry.0 >= from && entry.0 <= to);
        prop_assert_eq!(shown(stream.range(from, to)), model.clone());
        model.reverse();
        prop_assert_eq!(shown(stream.range_rev(from, to)), model);
    }

    #[test]
    fn any_bytes_can_be_read(bytes: Vec<u8>, pack: Vec<u8>) {
        let mut stream = vec![0; 40];
        stream.extend(listpack::new_empty());
        stream.extend_from_slice(&[0; 16]);
        stream.extend_from_slice(&(pack.len() as u32 + 7).to_le_bytes());
        stream.extend_from_slice(&[0, 0]);
        stream.extend_from_slice(&pack);
        stream.push(0xff);
        for bytes in [bytes, stream] {
            if let Some(stream) = Stream::parse(&bytes) {
                let entries = shown(stream.range(StreamId::MIN, StreamId::MAX));
                prop_assert!(entries.len() <= bytes.len());
            }
        }
        let _ = group::decode(&pack);
    }
}
