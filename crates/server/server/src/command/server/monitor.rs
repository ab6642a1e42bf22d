//! `MONITOR`: shows the commands of all clients of this node.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("monitor", monitor)
    .special_case(SpecialCommand::Monitor)
    .arity(1)
    .reads_all_values()
    .flags("admin noscript loading stale")
    .docs(
        "Starts to receive a line for each command that clients run",
        "1.0.0",
        "O(1), and a message for each later command",
    )];

/// `MONITOR`
fn monitor(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    // As in Redis, a repeated `MONITOR` gets no reply.
    if !cx.session.is_monitor() {
        cx.server().notifier.start_monitor(cx.session);
        reply.ok();
    }
    Ok(())
}
