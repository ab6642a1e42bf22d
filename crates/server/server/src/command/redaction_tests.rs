//! Checks that the command table makes logs hide all secrets in requests.

use aryavarth_connections::stats::redacted_argument;
use aryavarth_resp::OwnedRequest;

use super::registry;

fn shown(line: &str) -> String {
    let request = OwnedRequest::from_arguments(line.split(' ').map(str::as_bytes));
    let args = request.args();
    let command = registry::resolve(&args).unwrap();
    let word = |number| match redacted_argument(command, args, number) {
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
    assert_eq!(shown("CONFIG CLUSTER-SET requirepass pw"), "CONFIG CLUSTER-SET requirepass ***");
    assert_eq!(shown("ACL SETUSER alice on >pw"), "ACL SETUSER *** *** ***");
    assert_eq!(shown("ACL DRYRUN alice AUTH pw"), "ACL DRYRUN *** *** ***");
}

#[test]
fn what_is_no_secret_is_shown() {
    for line in ["SET auth pw", "ACL LOG 10", "CONFIG GET requirepass", "CONFIG SET dir x"] {
        assert_eq!(shown(line), line);
    }
}
