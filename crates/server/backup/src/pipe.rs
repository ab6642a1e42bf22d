//! Forwards [`BackupStorage`] calls over pipes to another process, so that the CLI does not need to
//! link an object storage client.
//!
//! ```text
//!  request   verb │ name │ content        each field: length u64, big-endian │ bytes
//!  reply     outcome │ content
//! ```

use std::io::{self, Read, Write};
use std::sync::{Mutex, PoisonError};

use crate::{BackupStorage, Error, Result};

/// The client side of the pipe protocol, which forwards each storage call to another process.
pub struct PipedStorage<R, W>(Mutex<(R, W)>);

impl<R: Read, W: Write> PipedStorage<R, W> {
    pub fn new(replies: R, requests: W) -> PipedStorage<R, W> {
        PipedStorage(Mutex::new((replies, requests)))
    }

    fn ask(&self, verb: &str, name: &str, content: &[u8]) -> Result<Option<Vec<u8>>> {
        let (replies, requests) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reply = send(requests, &[verb.as_bytes(), name.as_bytes(), content])
            .and_then(|()| Ok((receive(replies)?, receive(replies)?)));
        let ended =
            "aryavarth-server ended without a result: it was killed, or has another version";
        let (outcome, content) = reply.map_err(|_| Error::Storage(ended.to_owned()))?;
        let text = || String::from_utf8_lossy(&content).into_owned();
        match &outcome[..] {
            b"ok" => Ok(Some(content)),
            b"none" => Ok(None),
            b"nodir" => Err(Error::NoDirectory),
            b"url" => Err(Error::Url(text())),
            _ => Err(Error::Storage(text())),
        }
    }
}

impl<R: Read + Send, W: Write + Send> BackupStorage for PipedStorage<R, W> {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.ask("put", name, &bytes).map(drop)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.ask("get", name, &[])
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.ask("remove", name, &[]).map(drop)
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        let names = self.ask("list", folder, &[])?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&names).lines().map(str::to_owned).collect())
    }
}

/// Serves requests from a [`PipedStorage`] until it closes the pipe. If the storage could not be
/// opened, every request is answered with that error.
pub fn serve_storage_requests(
    storage: &Result<impl BackupStorage>,
    mut requests: impl Read,
    mut replies: impl Write,
) -> io::Result<()> {
    while let Ok(verb) = receive(&mut requests) {
        let name = receive(&mut requests)?;
        let content = receive(&mut requests)?;
        let name = String::from_utf8_lossy(&name);
        let answer = storage.as_ref().map_err(Error::clone).and_then(|storage| match &verb[..] {
            b"put" => storage.put(&name, content).map(|()| None),
            b"get" => storage.get(&name),
            b"remove" => storage.remove(&name).map(|()| None),
            b"list" => storage.list(&name).map(|names| Some(names.join("\n").into_bytes())),
            _ => Err(Error::Storage("unknown request".to_owned())),
        });
        let (outcome, content) = match answer {
            Ok(Some(content)) => ("ok", content),
            Ok(None) => ("none", Vec::new()),
            Err(Error::NoDirectory) => ("nodir", Vec::new()),
            Err(Error::Url(text)) => ("url", text.into_bytes()),
            Err(Error::Storage(text)) => ("failed", text.into_bytes()),
            Err(other) => ("failed", other.to_string().into_bytes()),
        };
        send(&mut replies, &[outcome.as_bytes(), &content])?;
    }
    Ok(())
}

fn send(to: &mut impl Write, fields: &[&[u8]]) -> io::Result<()> {
    for field in fields {
        to.write_all(&(field.len() as u64).to_be_bytes())?;
        to.write_all(field)?;
    }
    to.flush()
}

fn receive(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    let mut field = Vec::new();
    from.read_exact(&mut length)?;
    let length = u64::from_be_bytes(length);
    let is_whole = from.take(length).read_to_end(&mut field)? as u64 == length;
    if is_whole { Ok(field) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LocalDirectoryStorage;

    #[test]
    fn objects_and_errors_pass_through_pipes() {
        let root = tempfile::tempdir().unwrap();
        let connect = |storage: Result<LocalDirectoryStorage>| {
            let requests = io::pipe().unwrap();
            let replies = io::pipe().unwrap();
            std::thread::spawn(move || serve_storage_requests(&storage, requests.0, replies.1));
            PipedStorage::new(replies.0, requests.1)
        };
        let piped = connect(Ok(LocalDirectoryStorage(root.path().to_owned())));
        piped.put("a/long", vec![7; 1 << 20]).unwrap();
        piped.put("b/empty", Vec::new()).unwrap();
        assert_eq!(piped.get("a/long").unwrap(), Some(vec![7; 1 << 20]));
        assert_eq!(piped.get("b/empty").unwrap(), Some(Vec::new()));
        assert!(matches!(piped.put("a/long/c", Vec::new()), Err(Error::Storage(_))));
        piped.remove("a/long").unwrap();
        assert_eq!(piped.get("a/long").unwrap(), None);
        assert_eq!(piped.list("").unwrap(), ["b/empty"]);
        assert!(matches!(connect(Err(Error::NoDirectory)).list(""), Err(Error::NoDirectory)));
        assert!(matches!(connect(Err(Error::Url("no".into()))).list(""), Err(Error::Url(_))));
    }
}
