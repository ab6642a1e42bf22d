//! `completions`: prints a completion script for a shell.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::arguments::{Arguments, CompletionsArgs};
use crate::failure::Result;
use crate::output::Output;

pub fn run(arguments: &CompletionsArgs, output: &mut Output) -> Result<()> {
    let mut script = Vec::new();
    let mut command = Arguments::command();
    clap_complete::generate(arguments.shell, &mut command, "aryavarth", &mut script);
    if arguments.shell == Shell::Zsh {
        // Escape colons in value names, because zsh treats a colon as the end of the name and runs
        // the following text as a command.
        let text = String::from_utf8_lossy(&script)
            .replace(":HOST:PORT:", ":HOST\\:PORT:")
            .replace("|interval:TIME|", "|interval\\:TIME|");
        return output.write_bytes(text.as_bytes());
    }
    output.write_bytes(&script)
}
