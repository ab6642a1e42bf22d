//! Tests the strategies that commands choose when they involve many elements of a large collection.

use super::client::{Client, with_client};

/// Runs `command` followed by the words in `arguments`.
fn run(client: &mut Client<'_>, command: &str, arguments: impl Iterator<Item = String>) -> String {
    let line = arguments.fold(command.to_owned(), |line, words| line + " " + &words);
    client.run(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn removing_a_range_keeps_the_other_members_and_the_deadline() {
    with_client(|client, _| {
        for removed in [0..20, 0..190, 110..300, 210..400, 30..380, 0..400] {
            client.run(&["DEL", "z"]);
            run(client, "ZADD z", (0..400).map(|number| format!("{number} m{number:03}")));
            client.run(&["EXPIRE", "z", "1000"]);
            let bounds = [removed.start.to_string(), format!("({}", removed.end)];
            let count = run(client, "ZREMRANGEBYSCORE z", bounds.into_iter());
            assert_eq!(count, format!(":{}\r\n", removed.len()));
            let kept = 400 - removed.len();
            let reads = client.access.element_reads().count();
            assert!(reads <= kept.min(removed.len()) * 3 / 2, "{removed:?}: {reads} reads");

            let members = (0..400).filter(|number| !removed.contains(number));
            let members: String = members.map(|it| format!("$4\r\nm{it:03}\r\n")).collect();
            let expected = format!("*{kept}\r\n{members}");
            // `ZRANGE` reads the members by score, and `ZUNION` reads them by name.
            assert_eq!(client.run(&["ZRANGE", "z", "0", "-1"]), expected);
            assert_eq!(client.run(&["ZUNION", "1", "z"]), expected);
            assert_eq!(client.run(&["PERSIST", "z"]), format!(":{}\r\n", kept.min(1)));
        }
    });
}

#[test]
fn sets_of_similar_size_are_merged() {
    with_client(|client, _| {
        let multiples = |step| (0..1800).step_by(step).map(|number| format!("member{number:06}"));
        run(client, "SADD two", multiples(2));
        run(client, "SADD three", multiples(3));
        client.queue().propose_now();
        run(client, "ZADD five", multiples(5).map(|member| format!("7 {member}")));
        assert_eq!(client.run(&["SINTERCARD", "2", "two", "three"]), ":300\r\n");
        assert_eq!(client.run(&["SDIFFCARD", "2", "two", "three"]), ":600\r\n");
        assert_eq!(client.run(&["ZINTERSTORE", "all", "3", "two", "five", "three"]), ":60\r\n");
        assert_eq!(client.run(&["ZCOUNT", "all", "9", "9"]), ":60\r\n");
    });
}
