//! Tests for large streams, whose blocks are stored in pieces. Joining the pieces must produce the
//! same blocks as the small representation, and each command must write only a few pieces.

use aryavarth_keyspace::handles::stream::{EntryRange, StreamLoadScope};
use aryavarth_testkit::{quick_or_full, sample};
use aryavarth_types::stream::{Stream, StreamId, TrimOptions, TrimPrecision, TrimThreshold};
use aryavarth_types::types::Collection;
use fastrand::Rng;

use super::client::{Client, with_client};
use super::stepped_log::{CollectionModel, check_against_model, propose_open_batch};

fn run(client: &mut Client<'_>, command: &str) -> String {
    client.run(&command.split(' ').collect::<Vec<_>>())
}

fn id(millis: u64) -> StreamId {
    StreamId::new(millis, 0)
}

fn ids(reply: &str) -> Vec<StreamId> {
    reply.lines().filter_map(|line| line.strip_suffix("-0")?.parse().ok()).map(id).collect()
}

fn encoded(stream: &Stream<'static>) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.encode(&mut bytes);
    bytes
}

/// A model of the stream `s`, held in memory as a single value.
#[derive(Clone, Default)]
struct Whole(Stream<'static>);

impl Whole {
    fn add(&mut self, client: &mut Client<'_>, options: &str, name: &str, length: usize) {
        let id = id(self.0.last_id.millis + 1);
        let value = "x".repeat(length);
        run(client, &format!("XADD s{options} {id} {name} {value}"));
        self.0.append(id, &[name.as_bytes(), value.as_bytes()]);
    }

    fn recent(&self, random: &mut Rng) -> StreamId {
        let age = if random.bool() { random.u64(..3) } else { random.u64(..50) };
        id(self.0.last_id.millis.saturating_sub(age))
    }

    fn random_trim(&self, random: &mut Rng) -> (TrimOptions, String) {
        let kept = if random.u8(..20) == 0 { random.u64(..4) } else { random.u64(30..50) };
        let (precision, sign, policy) = match random.u8(..5) {
            0 => (TrimPrecision::Exact, "=", " DELREF"),
            1 | 2 => (TrimPrecision::Exact, "=", ""),
            _ => (TrimPrecision::Blocks { limit: None }, "~", ""),
        };
        let first = id((self.0.last_id.millis + 2).saturating_sub(kept));
        let (threshold, options) = match random.bool() {
            true => {
                (TrimThreshold::Length(kept as usize), format!(" MAXLEN {sign} {kept}{policy}"))
            }
            false => (TrimThreshold::Id(first), format!(" MINID {sign} {first}{policy}")),
        };
        (TrimOptions { threshold, precision }, options)
    }
}

impl CollectionModel for Whole {
    fn create(client: &mut Client<'_>) -> Whole {
        let mut stream = Whole::default();
        (0..50).for_each(|_| stream.add(client, "", "f", 100));
        stream
    }

    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        let (trim, options) = self.random_trim(random);
        let name = if random.u8(..4) == 0 { "g" } else { "f" };
        let length = random.usize(1..400);
        match random.u8(..10) {
            0 | 1 => {
                let one = self.recent(random);
                let other = self.recent(random);
                let deleted = u8::from(self.0.delete(one)) + u8::from(self.0.delete(other));
                assert_eq!(
                    run(client, &format!("XDEL s {one} {other}")),
                    format!(":{deleted}\r\n")
                );
            }
            2 => {
                let trimmed = run(client, &format!("XTRIM s{options}"));
                assert_eq!(trimmed, format!(":{}\r\n", self.0.trim(trim)));
            }
            3..6 => {
                self.add(client, &options, name, length);
                self.0.trim(trim);
            }
            _ => self.add(client, "", name, length),
        }
        let one = self.recent(random);
        let other = self.recent(random);
        let count = random.usize(1..6);
        let (name, expected): (_, Vec<_>) = match one <= other {
            true => ("XRANGE", self.0.range(one, other).take(count).collect()),
            false => ("XREVRANGE", self.0.range_rev(other, one).take(count).collect()),
        };
        let found = ids(&run(client, &format!("{name} s {one} {other} COUNT {count}")));
        assert_eq!(found, expected.iter().map(|entry| entry.id).collect::<Vec<_>>());
    }

    fn check(&self, client: &mut Client<'_>) {
        let all = [StreamLoadScope::Range(EntryRange::starting_at(StreamId::MIN, usize::MAX))];
        let joined = |stream: &Stream<'_>| {
            let mut stream = stream.clone().into_owned();
            stream.merge_block_pieces().unwrap();
            (stream.count(), stream.block_count(), encoded(&stream))
        };
        let found = client
            .with_context(&["XLEN", "s"], |cx, _| cx.stream(b"s").with_loaded_parts(&all, joined));
        assert_eq!(found.unwrap(), Some((self.0.count(), self.0.block_count(), encoded(&self.0))));
    }
}

#[test]
fn pieces_add_up_to_the_blocks_of_a_small_stream() {
    with_client(|client, _| {
        let mut random = Rng::with_seed(1);
        let mut model = Whole::create(client);
        for _ in 0..quick_or_full(400, 1500) {
            model.change(client, &mut random);
            model.check(client);
            propose_open_batch(client);
        }
    });
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn pieces_add_up_while_batches_fail() {
    check_against_model::<Whole>();
}

#[test]
fn ids_of_deleted_pieces_can_be_used_again() {
    with_client(|client, _| {
        let value = "x".repeat(300);
        run(client, &format!("XADD s 1 f {}", "x".repeat(5000)));
        for _ in 0..2 {
            run(client, &format!("XADD s * f {value}"));
        }
        run(client, "XTRIM s MAXLEN 1");
        run(client, "XTRIM s MAXLEN 0");
        run(client, "XSETID s 1");
        for millis in 2..=6 {
            run(client, &format!("XADD s {millis} f {value}"));
        }
        for command in ["XDEL s 4 5 6", "XSETID s 6 MAXDELETEDID 1", "XSETID s 3"] {
            run(client, command);
        }
        run(client, &format!("XADD s MINID 3 4 f {value}"));
        run(client, &format!("XADD s 5 f {value}"));
        assert_eq!(ids(&run(client, "XRANGE s - +")), [3, 4, 5].map(id));
    });
}

#[test]
fn a_change_of_one_entry_writes_at_most_a_kibibyte() {
    const ROUNDS: u64 = 100;
    for length in sample([1, 30, 100, 250], 2) {
        with_client(|client, _| {
            let value = "x".repeat(length);
            for millis in 1..=5 * ROUNDS {
                run(client, &format!("XADD s {millis} body {value}"));
            }
            run(client, "XGROUP CREATE s g 0");
            let mut measure = |command: &dyn Fn(u64) -> String| {
                let written = (1..=ROUNDS).map(|round| {
                    propose_open_batch(client);
                    run(client, &command(round));
                    client.queue().open_batch_size().1
                });
                let mean = written.sum::<u64>() / ROUNDS;
                assert!((1..=1024).contains(&mean), "{mean} bytes for {}", command(1));
            };
            measure(&|_| format!("XADD s * body {value}"));
            measure(&|_| "XREADGROUP GROUP g c COUNT 1 STREAMS s >".to_owned());
            measure(&|round| format!("XCLAIM s g other 0 {round}"));
            measure(&|round| format!("XACK s g {round}"));
            measure(&|round| format!("XDEL s {}", 5 * round));
            measure(&|round| format!("XADD s MINID {round} * body {value}"));
            measure(&|_| format!("XADD s MAXLEN 520 * body {value}"));
            measure(&|round| format!("XTRIM s MAXLEN {}", 520 - round));
            measure(&|_| format!("XADD s MAXLEN ~ 420 * body {value}"));
        });
    }
}

#[test]
fn group_totals_are_exact_with_few_and_many_consumers() {
    with_client(|client, _| {
        let mut stream = Whole::default();
        (0..50).for_each(|_| stream.add(client, "", "f", 100));
        run(client, "XGROUP CREATE s g 0");
        for consumers in 0..8 {
            let reply = run(client, "XINFO GROUPS s");
            let totals: Vec<usize> =
                reply.lines().filter_map(|line| line.strip_prefix(':')?.parse().ok()).collect();
            assert_eq!(totals[..2], [consumers, 3 * consumers], "{reply}");
            run(client, &format!("XREADGROUP GROUP g c{consumers} COUNT 3 STREAMS s >"));
        }
    });
}
