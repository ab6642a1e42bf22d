//! Hides passwords, user rules and the names from `rename-command` in requests that are logged.

use aryavarth_resp::Args;
use aryavarth_settings::is_secret;

const REDACTED: &[u8] = b"(redacted)";

/// The replacement for word `number` of a request; `None` if the word may be shown. `command` is the
/// original name of its command, as in `config|set`.
pub fn redacted(command: &'static str, args: Args<'_>, number: usize) -> Option<&'static [u8]> {
    let name = command.split_once('|').map_or(command, |(name, _)| name);
    match number {
        0 => (!args[0].eq_ignore_ascii_case(name.as_bytes())).then_some(name.as_bytes()),
        _ => is_hidden(name, args, number).then_some(REDACTED),
    }
}

fn is_hidden(name: &str, args: Args<'_>, number: usize) -> bool {
    match name {
        "auth" => true,
        "hello" => is_login_of_hello(args, number),
        "acl" => number >= 2 && !["LOG", "CAT", "GENPASS"].iter().any(|word| args.is(1, word)),
        // CONFIG SET name value name value: the values are the odd ones.
        "config" if args.is(1, "SET") || args.is(1, "CLUSTER-SET") => {
            number >= 3 && number % 2 == 1 && is_secret(&args[number - 1])
        }
        _ => false,
    }
}

/// Whether a word is one of the two after `AUTH`. Options must be parsed from the first one on, as
/// a user may be called `auth`.
fn is_login_of_hello(args: Args<'_>, number: usize) -> bool {
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "AUTH") {
            if (at + 1..=at + 2).contains(&number) {
                return true;
            }
            at += 3;
        } else {
            at += if args.is(at, "SETNAME") { 2 } else { 1 };
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::OwnedRequest;

    use super::*;

    fn shown(line: &str) -> String {
        let request = OwnedRequest::of(line.split(' ').map(str::as_bytes));
        let args = request.args();
        let command = ["auth", "hello", "config", "acl", "set"]
            .into_iter()
            .find(|name| args[0].eq_ignore_ascii_case(name.as_bytes()));
        let word = |number| match redacted(command.unwrap(), args, number) {
            Some(_) => "***".to_owned(),
            None => String::from_utf8_lossy(&args[number]).into_owned(),
        };
        (0..args.len()).map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn secrets_are_not_shown() {
        assert_eq!(shown("AUTH pw"), "AUTH ***");
        assert_eq!(shown("auth alice pw"), "auth *** ***");
        assert_eq!(shown("HELLO 3 AUTH auth pw SETNAME me"), "HELLO 3 AUTH *** *** SETNAME me");
        assert_eq!(shown("HELLO 3 SETNAME auth AUTH a pw"), "HELLO 3 SETNAME auth AUTH *** ***");
        assert_eq!(
            shown("config set timeout 5 RequirePass pw dir x"),
            "config set timeout 5 RequirePass *** dir x"
        );
        assert_eq!(
            shown("CONFIG CLUSTER-SET requirepass pw"),
            "CONFIG CLUSTER-SET requirepass ***"
        );
        assert_eq!(shown("ACL SETUSER alice on >pw"), "ACL SETUSER *** *** ***");
        assert_eq!(shown("ACL DRYRUN alice AUTH pw"), "ACL DRYRUN *** *** ***");
    }

    #[test]
    fn what_is_no_secret_is_shown() {
        for line in ["SET auth pw", "ACL LOG 10", "CONFIG GET requirepass", "CONFIG SET dir x"] {
            assert_eq!(shown(line), line);
        }
    }
}
