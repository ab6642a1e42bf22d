//! A blocking implementation of [`BackupStorage`] for S3, Google Cloud Storage, Azure and local
//! directories.
//!
//! The URL scheme (`s3`, `gs`, `az` or `file`) selects the backend. Requests run on a private async
//! runtime while the caller blocks. Failed cloud requests are retried, and every request can be
//! cancelled, so unresponsive storage does not hold up shutdown.
//!
//! Credentials come only from the environment or the platform, never from the URL, and are redacted
//! from error messages.
//!
//! This is a separate crate rather than a feature of the backup crate, because Cargo's feature
//! unification would enable such a feature for the CLI as well.
#![allow(missing_docs, reason = "only the server uses this crate")]

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use aryavarth_backup::{BackupStorage, Error, LocalDirectoryStorage, Result};
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use url::Url;

/// The query parameters allowed in a storage URL. None of them carries a credential.
const OPTIONS: [&str; 5] =
    ["endpoint", "region", "allow_http", "virtual_hosted_style_request", "timeout"];
/// How long to wait before each successive retry of a failed request.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];
/// How often an in-flight request checks for cancellation.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Error messages are truncated to this many characters.
const ERROR_LENGTH: usize = 600;

enum Backend {
    Bucket(Box<dyn ObjectStore>),
    Directory(LocalDirectoryStorage),
}

pub struct ObjectStorage {
    backend: Backend,
    /// The runtime that drives requests. It is `None` only during `drop`.
    runtime: Option<Runtime>,
    is_cancelled: Box<dyn Fn(Duration) -> bool + Send + Sync>,
}

impl ObjectStorage {
    /// Creates a client for the storage at `url` without sending any request. While a request is
    /// pending, `is_cancelled` is called with the time that the request has waited so far. If it
    /// returns `true`, the request fails.
    pub fn open(
        url: &str,
        is_cancelled: impl Fn(Duration) -> bool + Send + Sync + 'static,
    ) -> Result<ObjectStorage> {
        let url = parse(url)?;
        check_options(&url, variables())?;
        // The error can be ignored, because it only means that a crypto provider is already
        // installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        if url.scheme() == "file" {
            let path = url.to_file_path().map_err(|()| Error::NoDirectory)?;
            return ObjectStorage::open_directory(path, is_cancelled);
        }
        let bucket = connect(&url).map_err(|error| Error::Url(describe(&error)))?;
        ObjectStorage::new(Backend::Bucket(bucket), is_cancelled)
    }

    /// Like [`open`](Self::open), but for a local directory. The directory must exist, because a
    /// missing one may belong to a volume that is not mounted.
    pub fn open_directory(
        path: PathBuf,
        is_cancelled: impl Fn(Duration) -> bool + Send + Sync + 'static,
    ) -> Result<ObjectStorage> {
        if !path.is_dir() {
            return Err(Error::NoDirectory);
        }
        ObjectStorage::new(Backend::Directory(LocalDirectoryStorage(path)), is_cancelled)
    }

    fn new(
        backend: Backend,
        is_cancelled: impl Fn(Duration) -> bool + Send + Sync + 'static,
    ) -> Result<ObjectStorage> {
        let runtime =
            Builder::new_current_thread().thread_name("aryavarth-objects").enable_all().build();
        let runtime = runtime.map_err(|error| Error::Storage(error.to_string()))?;
        Ok(ObjectStorage { backend, runtime: Some(runtime), is_cancelled: Box::new(is_cancelled) })
    }

    /// Runs a request, retrying on failure. Returns `None` if the requested object does not exist.
    fn run<T, F>(&self, request: impl Fn() -> F) -> Result<Option<T>>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let repeated = async {
            let mut delays = RETRY_DELAYS.into_iter();
            loop {
                match (request().await, delays.next()) {
                    (Ok(result), _) => return Ok(Some(result)),
                    (Err(object_store::Error::NotFound { .. }), _) => return Ok(None),
                    (Err(_), Some(delay)) => tokio::time::sleep(delay).await,
                    (Err(error), None) => return Err(Error::Storage(describe(&error))),
                }
            }
        };
        self.wait(repeated)
    }

    /// Runs a directory operation on another thread, so that it can be cancelled if a network file
    /// system hangs.
    fn access<T: Send + 'static>(
        &self,
        directory: &LocalDirectoryStorage,
        name: &str,
        access: impl FnOnce(&LocalDirectoryStorage, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let directory = directory.clone();
        let name = name.to_owned();
        self.wait(async {
            let done = tokio::task::spawn_blocking(move || access(&directory, &name)).await;
            done.map_err(|error| Error::Storage(error.to_string()))?
        })
    }

    fn wait<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.as_ref().expect("it is not dropped").block_on(async {
            let mut request = pin!(request);
            let began = tokio::time::Instant::now();
            while !(self.is_cancelled)(began.elapsed()) {
                if let Ok(result) = tokio::time::timeout(CANCEL_POLL_INTERVAL, &mut request).await {
                    return result;
                }
            }
            Err(Error::Storage("the server stops".to_owned()))
        })
    }
}

impl Drop for ObjectStorage {
    fn drop(&mut self) {
        // Do not wait for the runtime's threads, which may be stuck in a DNS lookup or on a network
        // file system.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl BackupStorage for ObjectStorage {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        match &self.backend {
            Backend::Directory(it) => self.access(it, name, |it, name| it.put(name, bytes)),
            Backend::Bucket(store) => {
                let path = Path::from(name);
                let payload = PutPayload::from(bytes);
                self.run(|| store.put(&path, payload.clone()))?.map(drop).ok_or_else(no_bucket)
            }
        }
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match &self.backend {
            Backend::Directory(it) => self.access(it, name, LocalDirectoryStorage::get),
            Backend::Bucket(store) => {
                let path = Path::from(name);
                Ok(self.run(|| async { store.get(&path).await?.bytes().await })?.map(Vec::from))
            }
        }
    }

    fn remove(&self, name: &str) -> Result<()> {
        match &self.backend {
            Backend::Directory(it) => self.access(it, name, LocalDirectoryStorage::remove),
            Backend::Bucket(store) => {
                let path = Path::from(name);
                self.run(|| store.delete(&path)).map(drop)
            }
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        match &self.backend {
            Backend::Directory(it) => self.access(it, folder, LocalDirectoryStorage::list),
            Backend::Bucket(store) => {
                let folder = Path::from(folder);
                let names = || store.list(Some(&folder)).map_ok(|it| it.location.to_string());
                self.run(|| names().try_collect::<Vec<String>>())?.ok_or_else(no_bucket)
            }
        }
    }
}

fn no_bucket() -> Error {
    Error::Storage("the bucket does not exist".to_owned())
}

/// Parses and validates a storage URL. Errors never quote the URL, because it may contain a
/// credential by mistake.
fn parse(text: &str) -> Result<Url> {
    let url =
        Url::parse(text).ok().filter(|url| ["s3", "gs", "az", "file"].contains(&url.scheme()));
    let url =
        url.ok_or(Error::Url("it must begin with s3://, gs://, az:// or file:///".to_owned()))?;
    let is_refused =
        |name: &str, value: &str| !OPTIONS.contains(&name) || value.contains(['@', '?']);
    if text.contains('@')
        || url.fragment().is_some()
        || url.query_pairs().any(|(name, value)| is_refused(&name, &value))
    {
        let options = OPTIONS.join(", ");
        return Err(Error::Url(format!(
            "its options are {options}; credentials belong in the environment"
        )));
    }
    if url.scheme() == "file" && url.host().is_some() {
        return Err(Error::Url(
            "a directory needs an absolute path, as in file:///backups".to_owned(),
        ));
    }
    Ok(url)
}

/// Rejects URL options and environment variables that would make `object_store` panic on its first
/// request.
fn check_options(url: &Url, variables: impl Iterator<Item = (String, String)>) -> Result<()> {
    let prefix = match url.scheme() {
        "s3" => "AWS_",
        "az" => "AZURE_",
        _ => return Ok(()),
    };
    let options = url.query_pairs().map(|(name, value)| (name.into_owned(), value.into_owned()));
    for (name, value) in options.chain(variables.filter(|(name, _)| name.starts_with(prefix))) {
        let is = |kind: &str| name.to_ascii_lowercase().contains(kind);
        let is_http =
            || Url::parse(&value).is_ok_and(|it| ["http", "https"].contains(&it.scheme()));
        let is_one_word = value.bytes().all(|byte| byte.is_ascii_graphic());
        let expected = match () {
            () if value.contains(char::is_control) => {
                "not contain a line break or control character"
            }
            () if is("region") && !is_one_word => "be the name of a region",
            () if (name == "endpoint" || name.ends_with("_ENDPOINT") || is("endpoint_url"))
                && !(is_http() && is_one_word && value.contains("://")) =>
            {
                "begin with http:// or https://"
            }
            () => continue,
        };
        return Err(Error::Url(format!("{name} must {expected}")));
    }
    Ok(())
}

fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn connect(url: &Url) -> object_store::Result<Box<dyn ObjectStore>> {
    let prefix = Path::from_url_path(url.path())?;
    let bucket = url.host_str().unwrap_or_default();
    // Disable the retries built into `object_store`, because it would log each retried error
    // together with the provider's unredacted response.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    macro_rules! with_options {
        ($builder:expr) => {{
            let mut builder = $builder.with_retry(retry);
            for (name, value) in url.query_pairs() {
                builder = builder.with_config(name.parse()?, value);
            }
            Box::new(PrefixStore::new(builder.build()?, prefix))
        }};
    }
    Ok(match url.scheme() {
        "s3" => with_options!(AmazonS3Builder::from_env().with_bucket_name(bucket)),
        "gs" => with_options!(GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket)),
        _ => with_options!(MicrosoftAzureBuilder::from_env().with_container_name(bucket)),
    })
}

fn describe(error: &object_store::Error) -> String {
    // Append the root cause, such as "connection refused", because the top-level message omits it.
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let text = error.to_string();
    match causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        Some(cause) => redact(&format!("{text}: {cause}"), variables()),
        None => redact(&text, variables()),
    }
}

/// Removes possible credentials from an error message: secrets from the environment, URL query
/// strings, and everything in the provider's response except its error code.
fn redact(text: &str, variables: impl Iterator<Item = (String, String)>) -> String {
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    let before_reply = text.split(['<', '{']).next().unwrap_or_default();
    let words = before_reply.split_whitespace().chain(code.map(|(code, _)| code));
    let words: Vec<&str> = words.filter_map(|word| word.split('?').next()).collect();
    let mut text = words.join(" ");
    for (name, value) in variables.filter(|(_, value)| !value.is_empty()) {
        let is_of_provider = ["AWS_", "AZURE_", "GOOGLE_"].iter().any(|it| name.starts_with(it));
        if is_of_provider && ["KEY", "SECRET", "TOKEN"].iter().any(|it| name.contains(it)) {
            text = text.replace(&value, "***");
        }
    }
    text.chars().take(ERROR_LENGTH).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_redacted_from_errors() {
        let text = "PUT https://host/a?sig=hunter2 by AKIA1 failed: 403: <?xml?><Code>Denied</Code><Token>t0</Token>";
        let variables = [("AWS_ACCESS_KEY_ID".to_owned(), "AKIA1".to_owned())];
        assert_eq!(
            redact(text, variables.into_iter()),
            "PUT https://host/a by *** failed: 403: Denied"
        );
    }

    #[test]
    fn a_url_with_credentials_is_refused_and_not_quoted() {
        for url in [
            "s3://id:hunter2@bucket/a",
            "s3://bucket/a?secret_access_key=hunter2",
            "s3://bucket/a?endpoint=https://id:hunter2%40host",
            "hunter2://bucket",
            "file://hunter2/a",
        ] {
            let error = ObjectStorage::open(url, |_| false).err().expect(url).to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn malformed_options_and_variables_are_refused_at_the_start() {
        for (options, key, is_accepted) in [
            ("endpoint=http://minio:9000&region=eu-west-1", "id", true),
            ("endpoint=minio:9000", "id", false),
            ("endpoint=http://minio/a%20b", "id", false),
            ("region=eu%0A", "id", false),
            ("", "id\n", false),
        ] {
            let url = parse(&format!("s3://bucket/a?{options}")).unwrap();
            let variables = [("AWS_ACCESS_KEY_ID".to_owned(), key.to_owned())];
            assert_eq!(check_options(&url, variables.into_iter()).is_ok(), is_accepted, "{url}");
        }
    }

    #[test]
    fn a_missing_directory_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let opened = ObjectStorage::open_directory(parent.path().join("missing"), |_| false);
        assert!(matches!(opened, Err(Error::NoDirectory)));
    }

    #[test]
    fn a_directory_stores_objects() {
        let directory = tempfile::tempdir().unwrap();
        let storage =
            ObjectStorage::open(&format!("file://{}", directory.path().display()), |_| false)
                .unwrap();
        for name in ["shard-1/a", "shard-12/b"] {
            storage.put(name, name.into()).unwrap();
        }
        assert_eq!(storage.list("shard-1").unwrap(), ["shard-1/a"]);
        assert_eq!(storage.get("shard-1/a").unwrap().unwrap(), b"shard-1/a");
        (0..2).for_each(|_| storage.remove("shard-1/a").unwrap());
        assert_eq!(storage.get("shard-1/a").unwrap(), None);
        assert_eq!(storage.list("").unwrap(), ["shard-12/b"]);
    }
}
