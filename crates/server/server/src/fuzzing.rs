//! Entry points for fuzzers. Not a public interface.
//!
//! ```text
//!  fuzz_request_decoder   decodes the input as requests, both at once and incrementally
//!  fuzz_conversation      sends raw bytes or generated commands to a server in arbitrary chunks
//! ```
//!
//! No input may cause a panic or a hang. The server must answer every request with valid RESP, and
//! its store must stay readable. `tests/fuzz/README.md` lists the other targets.

mod backup;
mod data_files;
mod json;
mod lua;
mod parse;
mod redis_conf;
mod script;
mod search;
mod tunnel;

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_keyspace::Data;
use aryavarth_node::StartupMode;
use aryavarth_resp::{
    DecodeOutcome, Decoder, Limits, LoginStatus, ProtocolError, RequestLookahead,
};
use aryavarth_settings::{Bytes, Config, ConfigSources};

pub use self::backup::fuzz_backup;
pub use self::data_files::{fuzz_aof, fuzz_rdb_file, fuzz_replication};
pub use self::json::fuzz_json;
pub use self::lua::fuzz_lua;
use self::parse::TrailingOutput;
pub use self::redis_conf::fuzz_redis_conf;
use self::script::{ClientTraffic, seeded_rng};
pub use self::search::fuzz_search;
pub use self::tunnel::fuzz_tunnel;
use crate::server::{DurabilityState, Server};
use crate::startup::{build_server, start_committer};
use crate::tls::{self, Tls};
use crate::worker::{IdleReason, ManualWorker};

/// Protocol limits for the decoder, kept small so that fuzz inputs can reach them.
const LIMITS: Limits = Limits { arguments: 40, bulk: 300, inline: 200, caller: LoginStatus::Known };

type Words = Vec<Vec<u8>>;
type Outcome = Result<usize, ProtocolError>;

// --- the decoder ---

/// Decodes `bytes` as requests, both all at once and incrementally. Returns the number of requests.
///
/// # Panics
/// Panics if the two ways of decoding give different results.
pub fn fuzz_request_decoder(bytes: &[u8]) -> usize {
    let (found, outcome) = whole(bytes, &LIMITS);
    let mut random = seeded_rng(bytes);
    for most in [1, 16] {
        let pieces = in_pieces(bytes, || 1 + random.usize(..20), most);
        assert_eq!((&found, &outcome), (&pieces.0, &pieces.1), "{most} at once");
    }
    let one_by_one = in_pieces(bytes, || 1, 16);
    assert_eq!((&found, &outcome), (&one_by_one.0, &one_by_one.1), "byte by byte");
    found.len()
}

fn whole(bytes: &[u8], limits: &Limits) -> (Vec<Words>, Outcome) {
    let mut decoder = Decoder::default();
    let mut found = Vec::new();
    let mut used = 0;
    loop {
        match decoder.decode(&bytes[used..], limits) {
            Ok(DecodeOutcome::Request(length)) => {
                let args = decoder.args(&bytes[used..used + length]);
                found.push(args.iter().map(<[u8]>::to_vec).collect());
                used += length;
            }
            Ok(DecodeOutcome::Incomplete) => return (found, Ok(used)),
            Err(error) => return (found, Err(error)),
        }
    }
}

/// Decodes `bytes` incrementally, as if they arrived in pieces. `most` limits the number of
/// requests that the decoder parses ahead.
fn in_pieces(bytes: &[u8], mut piece: impl FnMut() -> usize, most: usize) -> (Vec<Words>, Outcome) {
    let mut decoder = Decoder::default();
    let mut ahead = RequestLookahead::default();
    let mut found = Vec::new();
    let mut used = 0;
    let mut shown = 0;
    while shown < bytes.len() {
        shown = (shown + piece()).min(bytes.len());
        loop {
            let rest = &bytes[used..shown];
            let filled = ahead.parse_requests(&mut decoder, rest, &LIMITS, most);
            let count = ahead.len();
            for number in 0..count {
                found.push(ahead.args(number, rest).iter().map(<[u8]>::to_vec).collect());
                used += ahead.request_length(number);
            }
            match filled {
                Err(error) => return (found, Err(error)),
                Ok(()) if count < most => break,
                Ok(()) => {}
            }
        }
    }
    (found, Ok(used))
}

// --- the connection ---

/// Sends a server either the raw bytes or commands generated from them.
///
/// # Panics
/// Panics if the server hangs, replies with invalid RESP, or fails to answer every request.
pub fn fuzz_conversation(bytes: &[u8]) {
    let script = ClientTraffic::from_fuzz_input(bytes);
    let server = server();
    let mut connection = ManualWorker::new(&server).expect("the system has sockets");
    let committer = start_committer(&server).expect("the system has threads");
    let mut idle_state = IdleReason::Listening;
    for chunk in script.chunks() {
        idle_state = connection.send(chunk);
        if idle_state != IdleReason::Listening {
            break;
        }
    }
    let (output, end) = connection.finish();
    let is_whole = idle_state == IdleReason::Listening && end == IdleReason::Closed;
    check_output(&script, &output, is_whole);
    // Stop any thread that a `WAIT` command has started.
    server.data.begin_closing();
    stop(&server.data, &server.log, committer);
}

/// Closes the store of a server, and checks that it is readable.
fn stop(data: &Data, log: &DurabilityState, committer: JoinHandle<()>) {
    data.propose_all_open_batches();
    log.sync_queue.stop();
    committer.join().expect("the committer does not panic");
    // Iterate only once, because scanning the nearly empty index dominates the run time.
    let readable = data.store_for_tests().iter().filter(Result::is_ok).count();
    assert_eq!(readable as u64, data.store_for_tests().len(), "entries that can be read");
    data.close().expect("nothing fails on a machine without faults");
}

/// Sends bytes to the Sentinel port and returns the number of replies.
///
/// # Panics
/// Panics if a reply is not valid RESP.
pub fn fuzz_sentinel_port(bytes: &[u8]) -> usize {
    let replies = |password| {
        let output = crate::sentinel::fuzzing::fuzz_connection(bytes, password);
        let (replies, end) = parse::count_replies(&output);
        assert_eq!(end, TrailingOutput::Whole, "{}", output.escape_ascii());
        replies
    };
    replies(None) + replies(Some("secret"))
}

/// Creates a server on a simulated disk, without starting its threads.
fn server() -> Arc<Server> {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.durability = Durability::Os;
    config.segment_size = Bytes(1 << 20);
    config.max_value_length = Bytes(4 << 10);
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).expect("there is none to load"));
    let disk = Arc::new(SimDisk::new());
    build_server(disk, config, &ConfigSources::default(), tls, &StartupMode::Resume)
        .expect("an empty store opens")
        .0
}

/// Checks that the output consists of valid replies. If the server has read all of the input, also
/// checks that there is one reply per request.
fn check_output(script: &ClientTraffic, output: &[u8], is_whole: bool) {
    let shown = || (script.bytes.escape_ascii().to_string(), output.escape_ascii().to_string());
    let (replies, end) = parse::count_replies(output);
    assert!(end != TrailingOutput::Malformed, "no RESP: {:?}", shown());
    if !is_whole || script.has_unpredictable_reply_count() {
        return;
    }
    assert!(end == TrailingOutput::Whole, "the last reply is cut: {:?}", shown());
    let config = Config::default();
    let limits = Limits {
        arguments: config.max_arguments as usize,
        bulk: config.proto_max_bulk_len.0 as usize,
        inline: config.max_inline_length.0 as usize,
        caller: LoginStatus::Known,
    };
    let (found, outcome) = whole(&script.bytes, &limits);
    let expected = found.iter().filter(|words| !words.is_empty()).count();
    let expected = expected + usize::from(outcome.is_err());
    assert_eq!(replies, expected, "replies to requests: {:?}", shown());
}
