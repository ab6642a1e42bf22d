//! The commands that `MULTI` has queued.

use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_topology::Database;

#[derive(Default)]
pub struct Transaction {
    queue: Vec<(&'static Spec, OwnedRequest)>,
    /// Whether a command was refused. Then `EXEC` fails.
    pub has_errors: bool,
    /// The database of the last queued `SELECT`, for the permissions of later commands.
    pub selected: Option<Database>,
    /// Memory of the queue, in bytes.
    pub memory: usize,
}

impl Transaction {
    pub fn push(&mut self, spec: &'static Spec, args: Args<'_>) {
        let queued = (spec, OwnedRequest::copy(args));
        self.memory += queued.1.memory() + size_of_val(&queued);
        self.queue.push(queued);
    }

    pub fn commands(&self) -> impl ExactSizeIterator<Item = (&'static Spec, Args<'_>)> {
        self.queue.iter().map(|(spec, request)| (*spec, request.args()))
    }

    pub fn keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::new();
        self.commands().for_each(|(spec, args)| keys.extend(spec.key_names(&args)));
        keys
    }

    pub fn has_script(&self) -> bool {
        self.commands().any(|(spec, _)| spec.is_script())
    }

    pub fn may_write(&self) -> bool {
        self.commands().any(|(spec, _)| spec.may_write())
    }

    /// Whether one of the commands has this flag.
    pub fn has(&self, flag: Flags) -> bool {
        self.commands().any(|(spec, _)| spec.flags.contains(flag))
    }
}
