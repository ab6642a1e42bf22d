//! Expands script lines into commands. A word that starts with `@` is a placeholder for one long
//! argument or for many arguments.
//!
//! | word | arguments |
//! |---|---|
//! | `@bytes:N` | N bytes that are neither text nor compressible |
//! | `@document:N` | a JSON document with N further members, N items and a long string |
//! | `@empty` | the empty string |
//! | `@members:FROM:N`, `@numbers:FROM:N` | N names from `mFROM` on, or N integers |
//! | `@pairs:FROM:N:LENGTH` | N names, each with a value of this length |
//! | `@scored:FROM:N` | N names, each after a score |
//! | `@dump:COMMAND:N` | what `DUMP` returns after `SADD`, `RPUSH`, `HSET` or `ZADD` of N elements |
//! | `@library:NAME:N` | a library whose function returns N |
//! | `@script` | a script that runs its arguments as a command |
//!
//! A command that is prefixed with `@times:N` is repeated N times, with a counter in place of `%`.

use crate::client::{Client, CommandArgs, split_args};
use crate::failure::{Result, fail_with};

/// Expands a script line into commands. `reference_port` is the port of the server used to create
/// `DUMP` payloads.
pub fn expand_script_line(line: &str, reference_port: u16) -> Result<Vec<CommandArgs>> {
    let command = |text: String| {
        let expanded = text.split_whitespace().map(|word| expand_word(word, reference_port));
        Ok(expanded.collect::<Result<Vec<CommandArgs>>>()?.concat())
    };
    line.split(" ; ").flat_map(expand_repetition).map(command).collect()
}

fn expand_repetition(text: &str) -> Vec<String> {
    if let Some((count, command)) = text.strip_prefix("@times:").and_then(|it| it.split_once(' '))
        && let Ok(count) = count.parse::<usize>()
    {
        return (0..count).map(|at| command.replace('%', &at.to_string())).collect();
    }
    vec![text.to_owned()]
}

fn expand_word(word: &str, model: u16) -> Result<CommandArgs> {
    let Some(rest) = word.strip_prefix('@') else { return Ok(vec![word.into()]) };
    let parts: Vec<&str> = rest.split(':').collect();
    let number = |at: usize| parts.get(at).and_then(|it| it.parse::<usize>().ok()).unwrap_or(0);
    let range = number(1)..number(1) + number(2);
    let name = |at: usize| format!("m{at}").into_bytes();
    Ok(match parts[..] {
        ["empty"] => vec![Vec::new()],
        ["bytes", _] => vec![bytes(number(1), 0)],
        ["document", _] => vec![generate_document(number(1)).into()],
        ["members", _, _] => range.map(name).collect(),
        ["numbers", _, _] => range.map(|at| at.to_string().into()).collect(),
        ["pairs", _, _, _] => range.flat_map(|at| [name(at), bytes(number(3), at)]).collect(),
        ["scored", _, _] => range.flat_map(|at| [(at % 97).to_string().into(), name(at)]).collect(),
        ["dump", command, count] => vec![dump(command, count, model)?],
        ["library", name, result] => {
            let function =
                format!("redis.register_function('{name}', function() return {result} end)");
            vec![format!("#!lua name={name}\n{function}").into()]
        }
        ["script"] => vec![b"return redis.pcall(unpack(ARGV))".to_vec()],
        _ => return fail_with(format!("unknown word in the script: {word}")),
    })
}

pub fn generate_document(count: usize) -> String {
    let members: Vec<_> = (0..count).map(|at| format!("\"m{at}\":{at}")).collect();
    let members = members.join(",");
    let items = "1,0.5,".repeat(count / 2);
    let text = "é".repeat(count);
    format!(r#"{{"id":3,"n":2,"t":true,"s":"{text}","l":[{items}2],"o":{{{members}}}}}"#)
}

fn bytes(length: usize, seed: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed((length + seed) as u64).fill(&mut bytes);
    bytes
}

fn dump(command: &str, count: &str, model: u16) -> Result<Vec<u8>> {
    let elements = match command {
        "HSET" => format!("@pairs:0:{count}:5"),
        "ZADD" => format!("@scored:0:{count}"),
        _ => format!("@members:0:{count}"),
    };
    let mut commands = expand_script_line(&format!("{command} scratch {elements}"), model)?;
    commands.extend([split_args("DUMP scratch"), split_args("DEL scratch")]);
    Ok(Client::connect(model)?.pipeline_checked(&commands)?[1].bytes().unwrap_or_default().to_vec())
}
