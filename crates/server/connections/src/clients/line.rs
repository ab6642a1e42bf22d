//! Formats the description of a client for `CLIENT LIST`, `CLIENT INFO` and `ACL LOG`.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use aryavarth_acl::spec::CommandList;

use super::{Client, ConnectionOrigin};

impl Client {
    /// Formats the client's `CLIENT LIST` line, without a trailing newline. The fields and their
    /// order match Redis 7.2, and those that do not apply to this server are 0.
    pub fn info_line(&self, commands: CommandList) -> String {
        let names = self.names().clone();
        let count = |number: &std::sync::atomic::AtomicUsize| number.load(Ordering::Relaxed);
        let input = count(&self.input);
        let output = count(&self.output);
        let memory = count(&self.memory) + size_of::<Client>();
        let [channels, patterns, shard_channels] = self.subscriptions.each_ref().map(count);
        let mut line = String::with_capacity(320);
        let written = write!(
            line,
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} \
         psub={patterns} ssub={shard_channels} multi={} watch={} qbuf={input} qbuf-free=0 argv-mem=0 \
         multi-mem=0 rbs={output} rbp=0 obl={output} oll=0 omem=0 tot-mem={memory} events={} cmd={} \
         user={} redir={} resp={} \
         lib-name={} lib-ver={}",
            self.id.0,
            self.origin.peer_address(),
            self.origin.local_address(),
            self.fd,
            names.name,
            self.age().as_secs(),
            self.idle_time().as_secs(),
            flags(self),
            self.database.load(Ordering::Relaxed),
            self.queued.load(Ordering::Relaxed),
            count(&self.watched),
            if output > 0 { "rw" } else { "r" },
            self.last_command(commands).unwrap_or("NULL"),
            names.user,
            self.redirection.load(Ordering::Relaxed),
            self.protocol.load(Ordering::Relaxed),
            names.library,
            names.library_version,
        );
        written.expect("a string takes everything");
        line
    }

    /// Returns the name of the client's most recent command.
    pub fn last_command(&self, commands: CommandList) -> Option<&'static str> {
        let index = self.last_command.load(Ordering::Relaxed).checked_sub(1)?;
        commands.get(index).map(|spec| spec.full_name)
    }
}

/// Returns the `flags` field of `CLIENT LIST`: one letter for each flag that is set, or `N` if none
/// is.
fn flags(client: &Client) -> String {
    let is = |flag: &std::sync::atomic::AtomicBool| flag.load(Ordering::Relaxed);
    let letters = [
        ('O', is(&client.is_monitor)),
        ('S', client.is_replica()),
        ('P', client.is_subscriber()),
        ('x', client.queued.load(Ordering::Relaxed) >= 0),
        ('b', client.is_waiting()),
        ('t', client.redirection.load(Ordering::Relaxed) >= 0),
        ('R', is(&client.has_broken_redirection)),
        ('B', is(&client.tracks_prefixes)),
        ('A', is(&client.flags.killed)),
        ('U', matches!(client.origin, ConnectionOrigin::File(_))),
        ('e', is(&client.no_evict)),
        ('T', is(&client.flags.no_touch)),
    ];
    let set: String = letters.iter().filter(|(_, set)| *set).map(|(letter, _)| letter).collect();
    if set.is_empty() { "N".to_owned() } else { set }
}
