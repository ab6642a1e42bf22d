//! Builds and encodes the requests that a client sends.

use crate::integer::{IntegerText, write_i64};

/// A request: the name of a command and its arguments.
///
/// ```
/// use aryavarth_resp::cmd;
///
/// let set = cmd("SET").arg("name").arg("john").arg("PX").number_arg(1000);
/// assert!(set.to_resp_bytes().starts_with(b"*5\r\n$3\r\nSET\r\n$4\r\nname\r\n"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    words: usize,
    /// The arguments encoded as bulk strings. The array header is added only once their number is
    /// final.
    packed: Vec<u8>,
}

/// Starts building a request for the command `name`. Add any subcommand as an argument.
pub fn cmd(name: &str) -> Command {
    Command::default().arg(name)
}

impl Command {
    /// Adds an argument: text or bytes.
    pub fn arg(mut self, word: impl AsRef<[u8]>) -> Command {
        self.push(word.as_ref());
        self
    }

    /// Adds a number as an argument.
    pub fn number_arg(mut self, number: u64) -> Command {
        self.push(IntegerText::from_u64(number).as_bytes());
        self
    }

    /// Returns the request encoded as RESP.
    pub fn to_resp_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.packed.len() + 16);
        self.encode_into(&mut out);
        out
    }

    /// Appends the encoded request to `out`, for example for a pipeline.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        write_header(out, b'*', self.words);
        out.extend_from_slice(&self.packed);
    }

    fn push(&mut self, word: &[u8]) {
        self.words += 1;
        self.packed.reserve(word.len() + 16);
        write_header(&mut self.packed, b'$', word.len());
        self.packed.extend_from_slice(word);
        self.packed.extend_from_slice(b"\r\n");
    }
}

impl<W: AsRef<[u8]>> FromIterator<W> for Command {
    /// Builds a request from a list of arguments, the first of which is the command name.
    fn from_iter<I: IntoIterator<Item = W>>(words: I) -> Command {
        words.into_iter().fold(Command::default(), Command::arg)
    }
}

fn write_header(out: &mut Vec<u8>, kind: u8, count: usize) {
    out.push(kind);
    write_i64(out, count as i64);
    out.extend_from_slice(b"\r\n");
}
