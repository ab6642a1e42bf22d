//! The commands that the server handles as special cases.

use super::flags::same;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Special {
    /// Any other command.
    None,
    Auth,
    ClientPause,
    ClientUnpause,
    /// `EVAL` and `EVAL_RO`.
    Eval,
    /// `EVALSHA` and `EVALSHA_RO`.
    EvalSha,
    Exec,
    /// `FCALL` and `FCALL_RO`.
    Fcall,
    Hello,
    HimportSet,
    Multi,
    ReadOnly,
    ReadWrite,
    Select,
    Watch,
}

impl Special {
    pub const NAMES: &[(&str, Special)] = &[
        ("auth", Special::Auth),
        ("client|pause", Special::ClientPause),
        ("client|unpause", Special::ClientUnpause),
        ("eval", Special::Eval),
        ("eval_ro", Special::Eval),
        ("evalsha", Special::EvalSha),
        ("evalsha_ro", Special::EvalSha),
        ("exec", Special::Exec),
        ("fcall", Special::Fcall),
        ("fcall_ro", Special::Fcall),
        ("hello", Special::Hello),
        ("himport|set", Special::HimportSet),
        ("multi", Special::Multi),
        ("readonly", Special::ReadOnly),
        ("readwrite", Special::ReadWrite),
        ("select", Special::Select),
        ("watch", Special::Watch),
    ];

    pub(super) const fn of(full_name: &str) -> Special {
        let mut rest = Special::NAMES;
        while let [(name, special), later @ ..] = rest {
            if same(full_name.as_bytes(), 0, full_name.len(), name.as_bytes()) {
                return *special;
            }
            rest = later;
        }
        Special::None
    }
}
