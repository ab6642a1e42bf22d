//! The password prompt for `--askpass`.

use std::io::{self, BufRead, IsTerminal, Write};

/// Reads a password from the terminal without echoing it, or reads one line if standard input is
/// not a terminal.
pub fn prompt_password() -> io::Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        let _ = write!(io::stderr(), "Please input password: ");
        return rpassword::read_password().map(String::into_bytes);
    }
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    while line.pop_if(|byte| b"\r\n".contains(byte)).is_some() {}
    Ok(line)
}
