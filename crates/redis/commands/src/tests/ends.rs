//! Tests the write queue's cache of collection ends, which pops and appends rely on. Results are
//! compared with a model while other commands modify the same ends.

use std::collections::{BTreeSet, VecDeque};

use super::client::{Client, with_client};
use aryavarth_types::stream::{
    BlockSizeLimits, Stream, StreamId, TrimOptions, TrimPrecision, TrimThreshold,
};
use fastrand::Rng;

use super::stepped_log::{CollectionModel, check_against_model};

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// A model of the list `l`, whose items are all distinct.
#[derive(Clone)]
struct Queue(VecDeque<String>);

impl Queue {
    fn change_once(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        let items = &mut self.0;
        let new = random.u64(..).to_string();
        let is_left = random.bool();
        let outermost = if is_left { 0 } else { items.len() - 1 };
        match random.u8(..20) {
            // Never empty the list, because it would be recreated in the small representation.
            0..11 if items.len() > 2 => {
                let popped = client.run(&[if is_left { "LPOP" } else { "RPOP" }, "l"]);
                assert_eq!(popped, bulk(&items.remove(outermost).unwrap()));
            }
            11 if items.len() > 2 => {
                let removed = items.remove(random.usize(..items.len())).unwrap();
                assert_eq!(client.run(&["LREM", "l", "1", &removed]), ":1\r\n");
            }
            12 => {
                client.run(&["LSET", "l", &outermost.to_string(), &new]);
                items[outermost] = new;
            }
            13 | 14 => {
                let side = if random.bool() { "BEFORE" } else { "AFTER" };
                client.run(&["LINSERT", "l", side, &items[outermost], &new]);
                items.insert(outermost + usize::from(side == "AFTER"), new);
            }
            _ => {
                client.run(&[if is_left { "LPUSH" } else { "RPUSH" }, "l", &new]);
                items.insert(if is_left { 0 } else { items.len() }, new);
            }
        }
    }
}

impl CollectionModel for Queue {
    fn create(client: &mut Client<'_>) -> Queue {
        let long = "x".repeat(9000);
        client.run(&["RPUSH", "l", &long, "a", "b"]);
        Queue([long, "a".to_owned(), "b".to_owned()].into())
    }

    /// Makes several changes in a row, so that the later ones use the state that the earlier ones
    /// cached, before a rollback discards it.
    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        (0..3).for_each(|_| self.change_once(client, random));
    }

    fn check(&self, client: &mut Client<'_>) {
        let items: String = self.0.iter().map(|item| bulk(item)).collect();
        assert_eq!(
            client.run(&["LRANGE", "l", "0", "-1"]),
            format!("*{}\r\n{items}", self.0.len())
        );
    }
}

#[test]
fn the_outermost_item_is_popped_beside_inserted_ones() {
    check_against_model::<Queue>();
}

#[test]
fn single_pops_cross_blocks_and_standalone_items() {
    with_client(|client, _| {
        let Queue(mut items) = Queue::create(client);
        for number in 0..100 {
            let item = format!("{number}{}", "x".repeat(if number % 23 == 0 { 300 } else { 60 }));
            client.run(&["RPUSH", "l", &item]);
            items.push_back(item);
        }
        while let Some(first) = items.pop_front() {
            assert_eq!(client.run(&["LPOP", "l"]), bulk(&first));
            if let Some(last) = items.pop_back() {
                assert_eq!(client.run(&["RPOP", "l"]), bulk(&last));
            }
        }
        assert_eq!(client.run(&["LLEN", "l"]), ":0\r\n");
    });
}

/// A model of the sorted set `z`, in which the members with one score can span several blocks.
#[derive(Clone, Default)]
struct PriorityQueue(BTreeSet<(i8, String)>);

impl PriorityQueue {
    fn add(&mut self, client: &mut Client<'_>, score: i8, member: String) {
        client.run(&["ZADD", "z", &score.to_string(), &member]);
        self.0.insert((score, member));
    }
}

impl CollectionModel for PriorityQueue {
    fn create(client: &mut Client<'_>) -> PriorityQueue {
        let mut queue = PriorityQueue::default();
        queue.add(client, -2, "x".repeat(9000));
        queue
    }

    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        for _ in 0..3 {
            if self.0.len() < random.usize(2..40) {
                // Blocks omit trailing zeros, and the longest members are stored outside blocks.
                let padding = if random.bool() { "x" } else { "\0" };
                let padding = padding.repeat(if random.u8(..12) == 0 { 300 } else { 50 });
                let member = format!("{}{padding}", random.u64(..));
                self.add(client, random.i8(-2..3), member);
                continue;
            }
            let (command, popped) = match random.bool() {
                true => ("ZPOPMIN", self.0.pop_first()),
                false => ("ZPOPMAX", self.0.pop_last()),
            };
            let (score, member) = popped.unwrap();
            let expected = format!("*2\r\n{}{}", bulk(&member), bulk(&score.to_string()));
            assert_eq!(client.run(&[command, "z"]), expected);
        }
    }

    fn check(&self, client: &mut Client<'_>) {
        let members: String = self.0.iter().map(|(_, member)| bulk(member)).collect();
        let expected = format!("*{}\r\n{members}", self.0.len());
        assert_eq!(client.run(&["ZRANGE", "z", "0", "-1"]), expected);
    }
}

#[test]
fn the_outermost_member_is_popped_among_equal_scores() {
    check_against_model::<PriorityQueue>();
}

/// A model of the capped stream `s`, held in memory as a single value.
#[derive(Clone, Default)]
struct Capped(Stream<'static>);

impl Capped {
    fn add(&mut self, client: &mut Client<'_>, length: usize, trim: TrimOptions) {
        let id = StreamId::new(self.0.last_id.millis + 1, 0);
        let value = "x".repeat(length);
        let (name, threshold) = match trim.threshold {
            TrimThreshold::Length(length) => ("MAXLEN", length.to_string()),
            TrimThreshold::Id(id) => ("MINID", id.to_string()),
        };
        let sign = if trim.precision == TrimPrecision::Exact { "=" } else { "~" };
        let added =
            client.run(&["XADD", "s", name, sign, &threshold, &id.to_string(), "f", &value]);
        assert_eq!(added, bulk(&id.to_string()));
        self.0.append(id, &[b"f", value.as_bytes()]);
        self.0.trim(trim);
        assert_eq!(client.run(&["XLEN", "s"]), format!(":{}\r\n", self.0.count()));
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id.millis)
    }
}

impl CollectionModel for Capped {
    fn create(client: &mut Client<'_>) -> Capped {
        let mut stream = Capped::default();
        // The first entry is long enough to force the stream into the large representation.
        let trim =
            TrimOptions { threshold: TrimThreshold::Length(1), precision: TrimPrecision::Exact };
        stream.add(client, 5000, trim);
        stream
    }

    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        let first = self.ids().next();
        if let Some(first) = first.filter(|_| random.u8(..6) == 0) {
            assert_eq!(client.run(&["XDEL", "s", &format!("{first}-0")]), ":1\r\n");
            self.0.delete(StreamId::new(first, 0));
        }
        let kept = random.u64(6..14);
        let threshold = match random.bool() {
            true => TrimThreshold::Length(kept as usize),
            false => {
                TrimThreshold::Id(StreamId::new(self.0.last_id.millis.saturating_sub(kept), 0))
            }
        };
        let precision = match random.u8(..5) {
            0 => TrimPrecision::Exact,
            _ => TrimPrecision::Blocks { limit: Some(BlockSizeLimits::LARGEST.trim_limit()) },
        };
        // At 600 bytes each, about six entries fit in a block.
        self.add(client, 600, TrimOptions { threshold, precision });
    }

    fn check(&self, client: &mut Client<'_>) {
        let shown = client.run(&["XRANGE", "s", "-", "+"]);
        let ids = shown.lines().filter_map(|line| line.strip_suffix("-0")?.parse::<u64>().ok());
        assert_eq!(ids.collect::<Vec<_>>(), self.ids().collect::<Vec<_>>());
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_large_stream_is_trimmed_as_a_small_one() {
    check_against_model::<Capped>();
}
