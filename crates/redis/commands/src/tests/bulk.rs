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
fn successive_bulk_removals_match_a_model() {
    with_client(|client, _| {
        // A few members are too long for a block, so standalone records interrupt the blocks.
        let padding = |number: usize| "x".repeat(if number % 97 == 5 { 300 } else { 0 });
        let mut model: Vec<String> =
            (0..700).map(|it| format!("m{it:03}{}", padding(it))).collect();
        run(client, "ZADD z", model.iter().map(|member| format!("0 {member}")));
        for round in 0..10 {
            let count = 100 - 10 * round;
            let mut start = round * 131 % (model.len() - count);
            let last = start + count - 1;
            let command = match round % 5 {
                0 => format!("ZREMRANGEBYRANK z {start} {last}"),
                1 => format!("ZREMRANGEBYLEX z [{} [{}", model[start], model[last]),
                2 => format!("ZREM z {}", model[start..=last].join(" ")),
                3 => {
                    start = 0;
                    format!("ZPOPMIN z {count}")
                }
                _ => {
                    start = model.len() - count;
                    format!("ZPOPMAX z {count}")
                }
            };
            run(client, &command, std::iter::empty());
            model.drain(start..start + count);
            if round % 3 == 1 {
                client.queue().propose_now();
            }
            let members: String =
                model.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
            let expected = format!("*{}\r\n{members}", model.len());
            // `ZRANGE` reads the members by score, and `ZUNION` reads them by name.
            assert_eq!(client.run(&["ZRANGE", "z", "0", "-1"]), expected, "{command}");
            assert_eq!(client.run(&["ZUNION", "1", "z"]), expected, "{command}");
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
