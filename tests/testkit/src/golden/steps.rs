//! Scripts in which each command is one line, followed by its output.

/// Runs each command in `script` and returns the script with the actual output.
///
/// A command is a line that starts with one of `marks`. The mark `>` must be followed by a space,
/// because RESP push messages also start with it. `follow` receives the command and its expected
/// output, and returns the actual output. Comments (`#`) and empty lines are preserved.
pub fn run_steps(
    script: &str,
    marks: &[char],
    mut follow: impl FnMut(&str, &[&str]) -> Vec<String>,
) -> String {
    let is_step =
        |line: &str| line.starts_with(marks) && (!line.starts_with('>') || line.starts_with("> "));
    let is_reply = |line: &str| !line.is_empty() && !line.starts_with('#') && !is_step(line);
    let mut out = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        out += &format!("{line}\n");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut expected = Vec::new();
        while let Some(reply) = lines.next_if(|line| is_reply(line)) {
            expected.push(reply);
        }
        for line in follow(line, &expected) {
            out += &format!("{line}\n");
        }
    }
    out
}

#[test]
fn output_is_written_below_each_command() {
    let mut asked = Vec::new();
    let script = "# a remark\n> one\nold\n>1\n\n! two\n";
    let now = run_steps(script, &['>', '!'], |line, expected| {
        asked.push(format!("{line}: {expected:?}"));
        vec!["new".to_owned()]
    });
    assert_eq!(now, "# a remark\n> one\nnew\n\n! two\nnew\n");
    assert_eq!(asked, ["> one: [\"old\", \">1\"]", "! two: []"]);
}
