//! Tests that each command accounts for the memory it allocates, with keyspace notifications,
//! client tracking, `MONITOR` and the change stream all enabled.
//!
//! `ONLY=SORT,XADD` runs only the cases that contain one of the given strings, and prints their
//! measurements.

use std::io::Read;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use aryavarth_resp::{Command, Value, cmd};
use aryavarth_testkit::eventually;

use super::allocator::{self, MemoryPeaks};
use super::cases::{self, MemoryTestCase, RequestSizeParameters};
use super::host::{Client, MeasuredServer, parse_command};

/// Number of bytes that a command may allocate without accounting for them.
const UNCOUNTED: isize = 12 << 20;
/// Number of subscription patterns that match the keyspace events of the keys `k:100` to `k:499`.
const PATTERNS: usize = 40;
/// Number of times a case must fail, on fresh servers, before it is reported. Background work also
/// allocates and can disturb a single measurement.
const ATTEMPTS: usize = 3;
/// Number of test cases after which a new server is started, because a server's files keep growing.
const CASES_OF_SERVER: usize = 20;
/// A comma-separated filter that selects one test case for each memory accounting mechanism.
const SAMPLE: &str = "BITFIELD s,SORT r BY h*->1 ALPHA STORE,HSETEX t KEEPTTL,PSUBSCRIBE,\
                      C STREAMS { x1 } { 0,label label STREAMS x,MULTI ; { COPY,PART";
const KINDS: &[&str] = &["key", "name", "value", "label", "glob"];

struct Observed {
    operator: Client,
    /// Receives a signal whenever the subscriber has read a marker message.
    markers: Receiver<()>,
    host: MeasuredServer,
}

impl Observed {
    fn start() -> Observed {
        let host = MeasuredServer::start(&[
            ("notify-keyspace-events", "AKEmn"),
            ("changes-keep", "1h"),
            ("client-output-buffer-limit", "pubsub 0 0 0"),
        ]);
        let mut subscriber = host.client();
        let mut monitor = host.client();
        let patterns = (0..PATTERNS).map(|it| format!("__keyspace@0__:k[:{it}][1-4]??"));
        let patterns = patterns.fold(cmd("PSUBSCRIBE").arg("*"), Command::arg);
        subscriber.run(&[
            parse_command("HELLO 3"),
            parse_command("CLIENT TRACKING ON BCAST"),
            patterns,
        ]);
        monitor.connection.send(b"MONITOR\r\n").unwrap();
        let (sender, markers) = channel();
        for mut stream in [subscriber.connection, monitor.connection] {
            stream.get_ref().set_read_timeout(None).unwrap();
            let sender = sender.clone();
            std::thread::spawn(move || {
                allocator::stop_counting_this_thread();
                let mut bytes = vec![0; 1 << 20];
                while let Ok(length @ 1..) = stream.read(&mut bytes) {
                    if bytes[..length].ends_with(b"marker\r\n") {
                        let _ = sender.send(());
                    }
                }
            });
        }
        Observed { operator: host.client(), markers, host }
    }

    fn await_messages(&mut self) {
        self.markers.try_iter().for_each(drop);
        eventually("the subscriber has all messages", || {
            self.operator.run(&[parse_command("PUBLISH channel marker")]);
            self.markers.recv_timeout(Duration::from_millis(200)).is_ok()
        });
    }

    /// Runs a case and returns its memory peaks, together with its first error reply, if any.
    fn measure(
        &mut self,
        case: &MemoryTestCase,
        shape: RequestSizeParameters,
    ) -> (MemoryPeaks, Option<String>) {
        eventually("all keys are removed", || {
            self.operator.first_error(&[cmd("FLUSHALL")]).is_none()
        });
        self.operator.run(&shape.expand_requests(&case.fixture_requests(), &[]));
        let mut client = self.host.client();
        client.run(&[parse_command("HELLO 3"), parse_command("CLIENT TRACKING ON NOLOOP")]);
        let (before, during) = case.setup_and_measured_requests();
        let dump = client
            .send_requests(&shape.expand_requests(before, &[]))
            .unwrap()
            .into_iter()
            .find_map(|it| if let Value::Bulk(bytes) = it { Some(bytes) } else { None });
        let requests = shape.expand_requests(during, &dump.unwrap_or_default());
        self.await_messages();
        let server = self.host.server().clone();
        let mut error = None;
        let peaks = allocator::measure(&server, || {
            error = client.first_error(&requests);
            self.await_messages();
        });
        (peaks, error)
    }
}

/// Runs the cases that contain one of the comma-separated strings in `chosen`.
fn check(chosen: &str, shapes: impl IntoIterator<Item = RequestSizeParameters>) {
    let _process = allocator::acquire_test_lock();
    let only = std::env::var("ONLY").ok();
    let mut faults = Vec::new();
    let mut cases = cases::all_cases();
    let chosen = only.as_deref().unwrap_or(chosen);
    cases.retain(|case| chosen.split(',').any(|it| case.text.contains(it)));
    assert!(cases.len() >= chosen.split(',').count(), "a text of {chosen} is in no case");
    for shape in shapes {
        let mut observed = Observed::start();
        // Skip the cases that these argument sizes do not affect. No case is skipped in the round
        // where all kinds of arguments are long, so every case runs at least once.
        let cases = cases.iter().filter(|case| shape.long == KINDS || shape.affects_case(case));
        for (number, case) in (1..).zip(cases) {
            for attempt in 1..=ATTEMPTS {
                if attempt > 1 || number % CASES_OF_SERVER == 0 {
                    observed = Observed::start();
                }
                let began = std::time::Instant::now();
                let (MemoryPeaks { allocated, counted, uncounted }, error) =
                    observed.measure(case, shape);
                let error = error.filter(|_| !case.is_guessed);
                let [allocated, counted, excess] =
                    [allocated, counted, uncounted].map(|it| it >> 20);
                let line = format!(
                    "{excess} MiB uncounted, {allocated} allocated, {counted} counted, {} ms: {}{}",
                    began.elapsed().as_millis(),
                    case.text,
                    error.as_deref().unwrap_or_default(),
                );
                only.iter().for_each(|_| eprintln!("{line}"));
                if uncounted <= UNCOUNTED && error.is_none() {
                    break;
                }
                faults.extend((attempt == ATTEMPTS).then(|| format!("{shape:?}: {line}")));
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn each_command_has_a_case_and_a_sample_counts_its_memory() {
    check(SAMPLE, [RequestSizeParameters { long: KINDS, width: 0, many: 250 }]);
}

#[test]
#[ignore = "needs an optimised build"]
fn each_command_counts_long_arguments_times_many_elements() {
    check("", [RequestSizeParameters { long: KINDS, width: 0, many: 300 }]);
}

/// Makes only one kind of argument long at a time. Otherwise, the memory charged for one long
/// argument could hide the fact that another is not charged at all.
#[test]
#[ignore = "needs an optimised build"]
fn each_command_counts_each_long_argument_in_turn() {
    check("", KINDS.chunks(1).map(|long| RequestSizeParameters { long, width: 0, many: 300 }));
}

#[test]
#[ignore = "needs an optimised build"]
fn each_command_counts_wide_elements() {
    check("", [RequestSizeParameters { long: &[], width: 40_000, many: 400 }]);
}

#[test]
#[ignore = "needs an optimised build"]
fn each_command_counts_very_many_elements() {
    check("", [RequestSizeParameters { long: &[], width: 0, many: 20_000 }]);
}
