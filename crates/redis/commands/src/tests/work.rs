//! Tests that commands read and write only the elements they need, regardless of the collection's
//! size.

use aryavarth_keyspace::error::{CommandError, NO_MEMORY_TEXT, RestartReason};

use super::client::{Client, try_run, with_client};

/// Number of elements in each large test collection.
const MANY: usize = 3000;
/// Maximum number of element reads allowed for a command that should need only a few.
const FEW: usize = 60;

fn commit(client: &mut Client<'_>) {
    client.queue().propose_now();
}

/// Runs the command `words` once for each chunk of the arguments in `rest`. A single call with too
/// many arguments would be moved to a background thread, which these tests do not provide.
fn run_with(client: &mut Client<'_>, words: &[&str], rest: impl Iterator<Item = String>) {
    let rest: Vec<String> = rest.collect();
    for some in rest.chunks(3000) {
        let words: Vec<&str> =
            words.iter().copied().chain(some.iter().map(String::as_str)).collect();
        client.run(&words);
    }
}

/// Runs a command and returns its reply and the number of elements that it read.
fn reads(client: &mut Client<'_>, command: &str) -> (String, usize) {
    let words: Vec<&str> = command.split(' ').collect();
    let reply = client.run(&words);
    (reply, client.access.element_reads().count())
}

fn check_reads(client: &mut Client<'_>, commands: &[(&str, &str)]) {
    for (command, expected) in commands {
        let (reply, count) = reads(client, command);
        let words: Vec<&str> =
            reply.split("\r\n").filter(|it| !it.starts_with(['*', '$'])).collect();
        assert_eq!(words.join(" ").trim_end(), *expected, "{command}");
        assert!(count <= FEW, "{command} has read {count} elements");
    }
}

#[test]
fn sets_are_combined_in_proportion_to_the_smallest_one() {
    with_client(|client, _| {
        for key in ["large", "other"] {
            run_with(client, &["SADD", key], (0..MANY).map(|number| number.to_string()));
        }
        let pairs = (0..MANY).flat_map(|number| [number.to_string(), number.to_string()]);
        run_with(client, &["ZADD", "sorted"], pairs);
        client.run(&["SADD", "small", "5", "7", "x"]);
        client.run(&["ZADD", "zsmall", "1", "5", "2", "7", "3", "x"]);
        let commands = [
            ("SINTER small large", "5 7"),
            ("SINTER large small other", "5 7"),
            ("SINTERCARD 2 large small", ":2"),
            ("SINTERCARD 2 large other LIMIT 9", ":9"),
            ("SINTERSTORE d large small", ":2"),
            ("SUNIONCARD 2 large other LIMIT 9", ":9"),
            ("SDIFF small large", "x"),
            ("SDIFFSTORE d small large other", ":1"),
            ("SDIFFCARD 2 large small LIMIT 9", ":9"),
            ("SMISMEMBER large 1 x", ":1 :0"),
            ("ZINTER 2 sorted zsmall WITHSCORES", "5 6 7 9"),
            ("ZINTER 2 small sorted WEIGHTS 2 1 WITHSCORES", "5 7 7 9"),
            ("ZINTER 3 large zsmall sorted", "5 7"),
            ("ZINTERCARD 2 sorted zsmall", ":2"),
            ("ZINTERCARD 2 sorted large LIMIT 9", ":9"),
            ("ZINTERSTORE d 2 sorted zsmall", ":2"),
            ("ZDIFF 2 zsmall sorted", "x"),
            ("ZDIFFSTORE d 2 zsmall large", ":1"),
        ];
        check_reads(client, &commands);
        commit(client);
        check_reads(client, &commands);
        // Modify the sets, and check the results while some of the changes are still uncommitted.
        client.run(&["SREM", "large", "5"]);
        client.run(&["ZADD", "sorted", "1", "x"]);
        let changed = [("SINTER small large", "7"), ("ZINTER 2 sorted zsmall", "x 5 7")];
        check_reads(client, &changed);
        commit(client);
        client.run(&["SADD", "large", "x"]);
        check_reads(client, &[("SINTER small large", "7 x"), ("SDIFF small large", "5")]);
    });
}

/// Computing a set difference must scan each set at most once. The number of lookups in a set must
/// not exceed that set's size.
#[test]
fn a_difference_reads_each_set_once() {
    with_client(|client, _| {
        run_with(client, &["SADD", "large"], (0..MANY).map(|number| number.to_string()));
        run_with(client, &["SADD", "less"], (0..MANY / 5).map(|number| number.to_string()));
        let (reply, count) = reads(client, "SDIFFSTORE d large less");
        assert_eq!(reply, format!(":{}\r\n", MANY - MANY / 5));
        assert!(count <= MANY + 2 * MANY / 5 + FEW, "{count}");
    });
}

#[test]
fn a_difference_subtracts_each_of_many_small_sets() {
    with_client(|client, _| {
        run_with(client, &["SADD", "all"], (0..=20).map(|number| number.to_string()));
        let keys = Vec::from_iter((0..20).map(|number| number.to_string()));
        for key in &keys {
            client.run(&["SADD", key.as_str(), key.as_str(), "shared"]);
        }
        let command = format!("SDIFF all missing {}", keys.join(" "));
        check_reads(client, &[(command.as_str(), "20")]);
    });
}

#[test]
fn a_search_reads_the_cells_of_its_area() {
    with_client(|client, _| {
        let points = (0..MANY).flat_map(|number| {
            let east = number % 60;
            let north = number / 60;
            [format!("{east}.5"), format!("{north}.5"), number.to_string()]
        });
        run_with(client, &["GEOADD", "points"], points);
        let commands = [
            ("GEOSEARCH points FROMLONLAT 10.5 10.5 BYRADIUS 2 km", "610"),
            ("GEOSEARCH points FROMMEMBER 610 BYBOX 2 2 km", "610"),
            ("GEOSEARCH points FROMMEMBER 610 BYRADIUS 9000 km COUNT 1 ANY", "0"),
            ("GEORADIUS points 10.5 10.5 120 km COUNT 1", "610"),
            ("GEORADIUSBYMEMBER points 610 2 km", "610"),
            ("GEOSEARCHSTORE d points FROMMEMBER 610 BYRADIUS 2 km", ":1"),
        ];
        check_reads(client, &commands);
        commit(client);
        check_reads(client, &commands);
    });
}

#[test]
fn items_are_found_without_the_rest_of_the_list() {
    with_client(|client, _| {
        run_with(client, &["RPUSH", "list"], (0..MANY).map(|number| number.to_string()));
        commit(client);
        let pairs = (0..MANY).flat_map(|number| [number.to_string(), number.to_string()]);
        run_with(client, &["ZADD", "sorted"], pairs);
        let last = (MANY - 1).to_string();
        check_reads(
            client,
            &[
                ("LPOS list x MAXLEN 20", ""),
                ("LPOS list 2990 RANK -1", ":2990"),
                ("LREM list 1 5", ":1"),
                ("LREM list -1 2995", ":1"),
                ("LINSERT list AFTER 10 x", ":2999"),
                ("SORT list BY nosort LIMIT 20 2", "20 21"),
                ("SORT sorted BY nosort LIMIT 20 2", "20 21"),
                ("SORT sorted BY nosort DESC LIMIT 0 1", &last),
            ],
        );
    });
}

#[test]
fn a_few_random_elements_may_repeat() {
    with_client(|client, _| {
        let names = || (0..MANY).map(|number| number.to_string());
        run_with(client, &["SADD", "set"], names());
        let pairs = || names().flat_map(|name| [name.clone(), name]);
        run_with(client, &["HSET", "hash"], pairs());
        run_with(client, &["ZADD", "sorted"], pairs());
        for command in ["SRANDMEMBER set -9", "HRANDFIELD hash -9", "ZRANDMEMBER sorted -9"] {
            let (reply, count) = reads(client, command);
            assert!(reply.starts_with("*9\r\n") && count <= FEW, "{command}: {count}, {reply}");
        }
    });
}

/// Runs a stream command and asserts that it writes at most 8 records. `most` is the limit on their
/// total size in bytes.
fn check_written(client: &mut Client<'_>, command: &str, most: u64) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let reply = client.run(&words);
    let (effects, bytes) = client.queue().open_batch_size();
    assert!(effects <= 8 && bytes <= most, "{command} writes {effects} records, {bytes} bytes");
    commit(client);
    reply
}

#[test]
fn a_group_with_many_consumers_is_written_in_parts() {
    with_client(|client, _| {
        client.run(&["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]);
        for number in 0..MANY {
            client.run(&["XGROUP", "CREATECONSUMER", "s", "g", &format!("old-{number}")]);
            client.run(&["XGROUP", "CREATE", "s", &format!("group-{number}"), "0"]);
        }
        for id in 1..=9 {
            client.run(&["XADD", "s", &id.to_string(), "f", "v"]);
        }
        commit(client);
        let replies = [
            ("XREADGROUP GROUP g new COUNT 2 STREAMS s >", "1-0"),
            ("XREADGROUP GROUP g old-7 COUNT 1 STREAMS s >", "3-0"),
            ("XREADGROUP GROUP g new STREAMS s 0", "2-0"),
            ("XACK s g 1", ":1"),
            ("XCLAIM s g old-8 0 2 JUSTID", "2-0"),
            ("XAUTOCLAIM s g old-9 0 0 COUNT 1 JUSTID", "3-0"),
            ("XGROUP SETID s g 5", "+OK"),
            ("XGROUP CREATECONSUMER s g another", ":1"),
            ("XGROUP DELCONSUMER s g old-9", ":1"),
            ("XACK s g 3", ":1"),
            ("XADD s 10 f v", "10-0"),
            ("XDEL s 4", ":1"),
            ("XGROUP DESTROY s g", ":1"),
        ];
        for (command, expected) in replies {
            let reply = check_written(client, command, 800);
            assert!(reply.contains(expected), "{command}: {reply}");
        }
    });
}

#[test]
fn popping_short_members_does_not_rewrite_the_long_ones() {
    with_client(|client, _| {
        let long = (0..64).flat_map(|number| ["2".to_owned(), format!("{number:04000}")]);
        let short = (0..64).flat_map(|number| ["1".to_owned(), number.to_string()]);
        run_with(client, &["ZADD", "z"], long.chain(short));
        commit(client);
        client.run(&["ZPOPMIN", "z", "64"]);
        let (_, bytes) = client.queue().open_batch_size();
        assert!(bytes < 100_000, "ZPOPMIN has written {bytes} bytes");
        assert_eq!(client.run(&["ZCARD", "z"]), ":64\r\n");
    });
}

#[test]
fn a_long_packed_value_is_not_decoded_without_memory() {
    with_client(|client, _| {
        client.run(&["ZADD", "z", "1", "a", "2", &"x".repeat(1_200_000)]);
        client.access.data().client_memory().update_usage(0, usize::MAX / 2);
        for command in ["ZMSCORE z a b c d e f g h i", "ZRANDMEMBER z -2", "ZRANGESTORE y z 0 -1"] {
            let words: Vec<&str> = command.split(' ').collect();
            let error = client.with_context(&words, try_run).unwrap_err();
            assert_eq!(error.to_string(), NO_MEMORY_TEXT, "{command}");
        }
        assert_eq!(client.run(&["ZMSCORE", "z", "a"]), "*1\r\n$1\r\n1\r\n");
    });
}

#[test]
fn suggestions_are_found_without_reading_the_dictionary() {
    with_client(|client, _| {
        let payload = "0123456789".repeat(7000);
        client.run(&["FT.SUGADD", "words", "Zebra", "1", "PAYLOAD", &payload]);
        for number in 0..500 {
            client.run(&["FT.SUGADD", "words", &format!("word{number}"), "1"]);
            commit(client);
        }
        check_reads(
            client,
            &[
                ("FT.SUGLEN words", ":501"),
                ("FT.SUGADD words word123 5 INCR", ":501"),
                ("FT.SUGGET words word12 MAX 3", "word12 word123 word120"),
                ("FT.SUGDEL words word123", ":1"),
                ("FT.SUGGET words word123", ""),
                ("FT.SUGGET words ebr FUZZY", "Zebra"),
                ("FT.SUGGET words z WITHPAYLOADS", &format!("Zebra {payload}")),
            ],
        );
        client.run(&["FT.SUGADD", "words", "Zebra", "1", "PAYLOAD", "short"]);
        check_reads(client, &[("FT.SUGGET words z WITHPAYLOADS", "Zebra short")]);
    });
}

#[test]
fn suggestion_commands_that_access_many_blocks_leave_the_worker() {
    with_client(|client, _| {
        for letter in ('一'..='龥').take(300) {
            client.run(&["FT.SUGADD", "words", &letter.to_string(), "1"]);
            commit(client);
        }
        let payload = "x".repeat(64 << 10);
        for number in 0..40 {
            client.run(&["FT.SUGADD", "words", &format!("long{number}"), "1", "PAYLOAD", &payload]);
            commit(client);
        }
        for command in ["FT.SUGGET words abc FUZZY", "FT.SUGGET words long WITHPAYLOADS MAX 40"] {
            let words: Vec<&str> = command.split(' ').collect();
            let result = client.with_context(&words, try_run);
            let is_moved = matches!(result, Err(CommandError::Again(RestartReason::OtherThread)));
            assert!(is_moved, "{command}");
        }
    });
}

#[test]
fn trimming_counts_each_group_for_each_block() {
    with_client(|client, _| {
        for number in 1..=1000 {
            client.run(&["XADD", "s", &number.to_string(), "field", "a value of some length"]);
        }
        for number in 0..100 {
            client.run(&["XGROUP", "CREATE", "s", &number.to_string(), "$"]);
        }
        commit(client);
        let (reply, count) = reads(client, "XTRIM s MAXLEN 0 ACKED");
        assert_eq!(reply, ":1000\r\n");
        assert!(count >= 10 * 100, "{count}");
    });
}
