//! Tests that check long strings against a model and measure how many bytes each change writes.

use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_testkit::sample_in_round;
use aryavarth_types::hyperloglog::HyperLogLog;
use aryavarth_types::range::overwrite;
use fastrand::Rng;

use super::client::{Client, with_client};
use super::stepped_log::{CollectionModel, check_against_model, propose_open_batch};

/// Overhead of a log record in bytes, excluding its key and value, rounded up.
const RECORD_OVERHEAD: u64 = 32;

fn run(client: &mut Client<'_>, line: &str) -> String {
    client.run(&line.split(' ').collect::<Vec<_>>())
}

fn stored(client: &mut Client<'_>) -> Vec<u8> {
    client.with_context(&["GET", "s"], |cx, _| cx.string(b"s").value().unwrap().unwrap().bytes)
}

fn bulk(bytes: &[u8]) -> String {
    format!("${}\r\n{}\r\n", bytes.len(), str::from_utf8(bytes).unwrap())
}

/// Runs `count` commands, each in its own batch, and returns the average number of bytes written.
fn mean_bytes(client: &mut Client<'_>, count: u64, line: impl Fn(u64) -> String) -> u64 {
    let written = (0..count).map(|number| {
        propose_open_batch(client);
        run(client, &line(number));
        let (records, bytes) = client.queue().open_batch_size();
        bytes + records as u64 * RECORD_OVERHEAD
    });
    written.sum::<u64>() / count
}

#[derive(Clone)]
struct Text(Vec<u8>);

impl CollectionModel for Text {
    fn create(client: &mut Client<'_>) -> Text {
        run(client, "SET s a");
        Text(b"a".to_vec())
    }

    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        let length = random.choice([1, 1, 9, 511, 899, 4095, 16_383]).unwrap() + random.usize(..3);
        let text = random.choice(["\0", "a", "b", "c"]).unwrap().repeat(length);
        let at = match random.u8(..12) {
            0 => {
                client.run(&["SET", "s", &text]);
                self.0 = text.into_bytes();
                return;
            }
            1 => return drop([run(client, "EXPIRE s 999"), run(client, "PERSIST s")]),
            2 => return drop([run(client, "RENAME s t"), run(client, "RENAME t s")]),
            3..6 => self.0.len(),
            _ => random.usize(..self.0.len() + 2000),
        };
        overwrite(&mut self.0, at, text.as_bytes());
        let reply = client.run(&["SETRANGE", "s", &at.to_string(), &text]);
        assert_eq!(reply, format!(":{}\r\n", self.0.len()));

        let from = random.usize(..self.0.len());
        let to = random.usize(from..self.0.len().min(from + 1200));
        let part = &self.0[from..=to];
        assert_eq!(run(client, &format!("GETRANGE s {from} {to}")), bulk(part));
        let ones: u32 = part.iter().map(|byte| byte.count_ones()).sum();
        assert_eq!(run(client, &format!("BITCOUNT s {from} {to}")), format!(":{ones}\r\n"));
        // The first set bit of an ASCII letter is at bit offset 1.
        let one = part.iter().position(|it| *it != 0).map_or(-1, |at| (from + at) as i64 * 8 + 1);
        assert_eq!(run(client, &format!("BITPOS s 1 {from} {to}")), format!(":{one}\r\n"));
    }

    fn check(&self, client: &mut Client<'_>) {
        assert_eq!(run(client, "GET s"), bulk(&self.0));
    }
}

#[test]
fn a_string_equals_its_model() {
    check_against_model::<Text>();
}

#[test]
fn small_changes_write_little_including_the_initial_split() {
    for length in sample_in_round([900, 1000, 3000, 30_000, 300_000], 3, 2) {
        let at = |number: u64| number * 7919 % length;
        let lines: [&dyn Fn(u64) -> String; 5] = [
            &|_| "APPEND s 0123456789".to_owned(),
            &|number| format!("SETBIT s {} 1", at(number) * 8),
            &|number| format!("SETRANGE s {} {number}", at(number)),
            &|number| format!("BITFIELD s INCRBY u8 #{} 1", at(number)),
            &|number| ["RENAME s t", "RENAME t s"][number as usize % 2].to_owned(),
        ];
        with_client(|client, _| {
            for line in lines {
                client.run(&["SET", "s", &"a".repeat(length as usize)]);
                assert!(mean_bytes(client, 1000, line) <= 1024, "{length}: {}", line(0));
            }
        });
    }
}

#[test]
fn repeated_ttl_updates_give_a_long_value_a_separate_root_record() {
    with_client(|client, _| {
        let number = format!("1.{}", "0".repeat(5000));
        client.run(&["SET", "s", &number]);
        run(client, "EXPIRE s 999");
        assert!(
            client.with_context(&["GET", "s"], |cx, _| TestProbe(cx).collection_id(b"s").is_err())
        );
        for seconds in 800..832 {
            assert_eq!(run(client, &format!("GETEX s EX {seconds}")), bulk(number.as_bytes()));
        }
        let lines = ["PERSIST s", "EXPIRE s 777", "GETEX s EXAT 99999999999"];
        assert!(mean_bytes(client, 3, |number| lines[number as usize].to_owned()) < 64);
        assert_eq!(run(client, "INCRBYFLOAT s 1"), bulk(b"2"));
        assert_eq!(run(client, "EXPIRETIME s"), ":99999999999\r\n");
    });
}

#[test]
fn a_hyperloglog_keeps_its_bytes_and_writes_little_at_each_size() {
    with_client(|client, _| {
        let mut model = HyperLogLog::default();
        model.invalidate_estimate();
        for round in 0..25 {
            let bytes = mean_bytes(client, 100, |number| format!("PFADD s {round}-{number}"));
            assert!(bytes <= 1024, "{bytes} in round {round}");
            let mut added: Vec<_> = (0..100).map(|number| format!("{round}-{number}")).collect();
            added.extend((0..round).map(|number| format!("{round}+{number}")));
            run(client, format!("PFADD s {}", added[100..].join(" ")).trim_end());
            for element in added {
                model.add(element.as_bytes()).unwrap();
            }
            assert_eq!(stored(client), model.as_bytes());
            assert_eq!(
                run(client, "PFCOUNT s"),
                format!(":{}\r\n", model.estimate_cardinality().unwrap())
            );
            assert_eq!(run(client, "GETRANGE s 1 3"), bulk(b"YLL"));
            if round % 5 == 0 {
                // `SETRANGE` converts the value's storage from fragments to chunks.
                run(client, "SETRANGE s 0 H");
            }
        }
        assert!(model.is_dense());
    });
}

#[test]
fn an_item_of_a_bloom_filter_writes_little() {
    for capacity in sample_in_round([500, 1000, 3000, 30_000, 1_000_000], 3, 2) {
        with_client(|client, _| {
            run(client, &format!("BF.RESERVE s 0.01 {capacity}"));
            let count = capacity.min(1000);
            assert!(mean_bytes(client, count, |number| format!("BF.ADD s {number}")) <= 1024);
            assert!(
                (0..count).all(|number| run(client, &format!("BF.EXISTS s {number}")) == ":1\r\n")
            );
        });
    }
}

#[test]
fn a_cached_hyperloglog_estimate_follows_every_change() {
    let elements = |numbers: std::ops::Range<u32>| {
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
    };
    with_client(|client, _| {
        run(client, "PFADD s first");
        run(client, "PFDEBUG TODENSE s");
        run(client, &format!("PFADD other {}", elements(1000..1100)));
        let mut previous = 0;
        for change in [
            format!("PFADD s {}", elements(0..10)),
            format!("PFADD s {}", elements(10..20)),
            format!("PFADD s {}", elements(20..200)),
            format!("SETRANGE s 5000 {}", "A".repeat(90)),
            "PFMERGE s other".to_owned(),
        ] {
            run(client, &change);
            let expected =
                HyperLogLog::new(stored(client)).unwrap().estimate_cardinality().unwrap();
            assert!(expected > previous, "{change}");
            for _ in 0..2 {
                assert_eq!(run(client, "PFCOUNT s"), format!(":{expected}\r\n"), "{change}");
            }
            previous = expected;
        }
    });
}
