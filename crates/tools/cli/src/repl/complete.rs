//! Documentation of the server's commands, for completion, hints and help.

use std::collections::BTreeMap;

use aryavarth_resp::{Value, cmd};

use super::syntax::{self, Argument, ArgumentKind};
use crate::failure::Result;
use crate::remote::{CommandAccess, ServerConnection};

/// Commands that the prompt handles locally.
const OWN: [&str; 4] = ["clear", "exit", "help", "quit"];

/// The documentation of one command or subcommand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Documentation {
    summary: String,
    since: String,
    group: String,
    arguments: Vec<Argument>,
    /// The subcommands, keyed by lowercase name.
    subcommands: BTreeMap<String, Documentation>,
}

/// Documentation for all of a server's commands, keyed by lowercase name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandDocs {
    commands: BTreeMap<String, Documentation>,
}

impl CommandDocs {
    /// Loads the documentation with `COMMAND DOCS`, falling back to just the command names if that
    /// is unsupported. The result is empty if the server rejects both requests. Fails if the
    /// connection breaks or times out.
    pub fn fetch(link: &mut ServerConnection) -> Result<CommandDocs> {
        let ask = |link: &mut ServerConnection, name: &str| -> Result<Value> {
            link.try_query(&cmd("COMMAND").arg(name), CommandAccess::Reads)
        };
        let documented = CommandDocs::from_docs(&ask(link, "DOCS")?);
        if documented.commands.is_empty() {
            return Ok(CommandDocs::from_names(&ask(link, "LIST")?));
        }
        Ok(documented)
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    fn from_docs(reply: &Value) -> CommandDocs {
        let commands = pairs(reply);
        CommandDocs {
            commands: commands
                .map(|(name, docs)| (name, Documentation::from_reply(docs)))
                .collect(),
        }
    }

    fn from_names(reply: &Value) -> CommandDocs {
        let names = values(reply).iter().filter_map(text);
        let named = names.map(|name| (name.to_ascii_lowercase(), Documentation::default()));
        CommandDocs { commands: named.collect() }
    }

    /// Returns the start offset of the word at the cursor and its possible completions. `line` is
    /// the text up to the cursor.
    pub fn complete(&self, line: &str) -> (usize, Vec<String>) {
        let start = line.rfind(char::is_whitespace).map_or(0, |space| space + 1);
        let (before, word) = line.split_at(start);
        let before: Vec<&str> = before.split_whitespace().collect();
        let names: Vec<&str> = match before[..] {
            [] => self.commands.keys().map(String::as_str).chain(OWN).collect(),
            [help] if is_help_command(help) => self.commands.keys().map(String::as_str).collect(),
            [.., command]
                if before.len() == 1 || (before.len() == 2 && is_help_command(before[0])) =>
            {
                let documentation = self.commands.get(&command.to_ascii_lowercase());
                documentation.map_or_else(Vec::new, |documentation| {
                    documentation.subcommands.keys().map(String::as_str).collect()
                })
            }
            _ => Vec::new(),
        };
        // If the word is in upper case, so are the completions.
        let is_upper = !word.is_empty() && !word.contains(|c: char| c.is_ascii_lowercase());
        let begun = word.to_ascii_lowercase();
        let mut candidates: Vec<String> = names
            .into_iter()
            .filter(|name| name.starts_with(&begun))
            .map(|name| if is_upper { name.to_ascii_uppercase() } else { name.to_owned() })
            .collect();
        candidates.sort();
        candidates.dedup();
        (start, candidates)
    }

    /// Returns a hint showing the arguments that can follow `line`, if any. The hint starts with a
    /// space unless `line` already ends with one.
    pub fn hint(&self, line: &str) -> Option<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (documentation, used) = self.find(&words)?;
        let hint = documentation.hint(&words[used..]);
        if hint.is_empty() {
            return None;
        }
        Some(if line.ends_with(char::is_whitespace) { hint } else { format!(" {hint}") })
    }

    /// Returns the help text for a command, or for all commands in a `@group`. Returns `None` if
    /// the topic is unknown.
    pub fn help(&self, words: &[&str]) -> Option<String> {
        if let Some(group) = words.first()?.strip_prefix('@') {
            // Accept `@bloom`, the ACL category of Bloom filters, as an alias for their command
            // group `bf`.
            let group = if group.eq_ignore_ascii_case("bloom") { "bf" } else { group };
            let members = self.commands.iter().filter(|(name, it)| {
                !name.starts_with('@') && it.group.eq_ignore_ascii_case(group)
            });
            let help: String =
                members.filter_map(|(name, _)| self.help(&[name.as_str()])).collect();
            return Some(help).filter(|help| !help.is_empty());
        }
        let (documentation, used) = self.find(words)?;
        let name = words[..used].join(" ").to_ascii_uppercase();
        let mut help = format!("\n  {name}");
        let syntax = documentation.syntax();
        if !syntax.is_empty() {
            help += &format!(" {syntax}");
        }
        let Documentation { summary, since, group, .. } = documentation;
        for (title, text) in [("summary", summary), ("since", since), ("group", group)] {
            if !text.is_empty() {
                help += &format!("\n  {title}: {text}");
            }
        }
        Some(help + "\n")
    }

    /// Looks up the command or subcommand at the start of `words`. Returns its documentation and
    /// the number of words in its name.
    fn find(&self, words: &[&str]) -> Option<(&Documentation, usize)> {
        let command = self.commands.get(&words.first()?.to_ascii_lowercase())?;
        let subcommand =
            words.get(1).and_then(|word| command.subcommands.get(&word.to_ascii_lowercase()));
        Some(subcommand.map_or((command, 1), |subcommand| (subcommand, 2)))
    }
}

pub fn is_help_command(word: &str) -> bool {
    word == "?" || word.eq_ignore_ascii_case("help")
}

impl Documentation {
    fn from_reply(reply: &Value) -> Documentation {
        let mut documentation = Documentation::default();
        for (field, value) in pairs(reply) {
            match field.as_str() {
                "summary" => documentation.summary = text(value).unwrap_or_default(),
                "since" => documentation.since = text(value).unwrap_or_default(),
                "group" => documentation.group = text(value).unwrap_or_default(),
                "arguments" => documentation.arguments = arguments(value),
                "subcommands" => {
                    documentation.subcommands = pairs(value)
                        .map(|(name, docs)| {
                            // Strip the parent command from a subcommand name such as `config|get`.
                            let name = name.rsplit('|').next().unwrap_or_default().to_owned();
                            (name, Documentation::from_reply(docs))
                        })
                        .collect();
                }
                _ => {}
            }
        }
        documentation
    }

    fn syntax(&self) -> String {
        if self.subcommands.is_empty() {
            return syntax::format_arguments(&self.arguments);
        }
        let names: Vec<String> =
            self.subcommands.keys().map(|name| name.to_ascii_uppercase()).collect();
        names.join("|")
    }

    fn hint(&self, words: &[&str]) -> String {
        match (self.subcommands.is_empty(), words) {
            (true, words) => {
                syntax::remaining_arguments_hint(&self.arguments, words.iter().copied())
            }
            (false, []) => "subcommand [arg ...]".to_owned(),
            (false, _) => String::new(),
        }
    }
}

// --- the replies ---

/// Iterates over the entries of a map reply, which RESP2 sends as a flat array.
fn pairs(value: &Value) -> Box<dyn Iterator<Item = (String, &Value)> + '_> {
    match value {
        Value::Map(pairs) => {
            Box::new(pairs.iter().filter_map(|(name, value)| Some((text(name)?, value))))
        }
        other => Box::new(values(other).chunks_exact(2).filter_map(|pair| {
            let [name, value] = pair else { return None };
            Some((text(name)?, value))
        })),
    }
}

fn values(value: &Value) -> &[Value] {
    match value {
        Value::Array(values) | Value::Set(values) => values,
        _ => &[],
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Bulk(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Value::Simple(text) | Value::Verbatim { text, .. } => Some(text.clone()),
        _ => None,
    }
}

fn arguments(value: &Value) -> Vec<Argument> {
    values(value).iter().map(argument).collect()
}

fn argument(value: &Value) -> Argument {
    let mut argument = Argument {
        name: String::new(),
        token: None,
        kind: ArgumentKind::Value,
        is_optional: false,
        is_multiple: false,
        repeats_token: false,
    };
    let mut kind = String::new();
    let mut parts = Vec::new();
    for (field, value) in pairs(value) {
        match field.as_str() {
            // When present, `display_text` comes after `name` in the reply and therefore overrides
            // it.
            "name" | "display_text" => argument.name = text(value).unwrap_or_default(),
            "token" => argument.token = text(value),
            "type" => kind = text(value).unwrap_or_default(),
            "arguments" => parts = arguments(value),
            "flags" => {
                let flags: Vec<String> = values(value).iter().filter_map(text).collect();
                let has = |name: &str| flags.iter().any(|flag| flag == name);
                argument.is_optional = has("optional");
                argument.is_multiple = has("multiple");
                argument.repeats_token = has("multiple_token");
            }
            _ => {}
        }
    }
    argument.kind = match kind.as_str() {
        "pure-token" => ArgumentKind::Token,
        "oneof" => ArgumentKind::OneOf(parts),
        "block" => ArgumentKind::Block(parts),
        _ => ArgumentKind::Value,
    };
    argument
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    fn list(values: impl IntoIterator<Item = Value>) -> Value {
        Value::Array(values.into_iter().collect())
    }

    fn named(name: &str) -> Value {
        list(["name", name, "type", "string"].map(string))
    }

    fn commands() -> CommandDocs {
        let get = list([
            string("summary"),
            string("Get it"),
            string("group"),
            string("string"),
            string("arguments"),
            list([named("key")]),
        ]);
        let config_get = list([string("arguments"), list([named("parameter")])]);
        let config =
            list([string("subcommands"), list([string("config|get"), config_get.clone()])]);
        let docs = [string("get"), get, string("getdel"), list([]), string("config"), config];
        let commands = CommandDocs::from_docs(&list(docs.clone()));
        let map = docs.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        assert_eq!(CommandDocs::from_docs(&Value::Map(map)), commands);
        commands
    }

    #[test]
    fn names_are_completed_in_their_case() {
        let commands = commands();
        assert_eq!(commands.complete("ge"), (0, vec!["get".into(), "getdel".into()]));
        assert_eq!(commands.complete("GETD"), (0, vec!["GETDEL".into()]));
        assert_eq!(commands.complete("config g"), (7, vec!["get".into()]));
        assert_eq!(commands.complete("help conf"), (5, vec!["config".into()]));
        assert_eq!(commands.complete("help config G"), (12, vec!["GET".into()]));
        assert_eq!(commands.complete("get k"), (4, vec![]));
        assert_eq!(commands.complete("ex"), (0, vec!["exit".into()]));
    }

    #[test]
    fn arguments_are_hinted() {
        let commands = commands();
        assert_eq!(commands.hint("get").as_deref(), Some(" key"));
        assert_eq!(commands.hint("GET ").as_deref(), Some("key"));
        assert_eq!(commands.hint("get k"), None);
        assert_eq!(commands.hint("config ").as_deref(), Some("subcommand [arg ...]"));
        assert_eq!(commands.hint("config get ").as_deref(), Some("parameter"));
        assert_eq!(commands.hint("ge"), None);
        assert_eq!(commands.hint(""), None);
    }

    #[test]
    fn help_is_given() {
        let help = commands().help(&["get"]).unwrap();
        assert_eq!(help, "\n  GET key\n  summary: Get it\n  group: string\n");
        assert!(commands().help(&["config"]).unwrap().contains("CONFIG GET"));
        assert_eq!(commands().help(&["nothing"]), None);
        assert!(commands().help(&["@string"]).unwrap().contains(&help));
        assert_eq!(commands().help(&["@nothing"]), None);
    }

    #[test]
    fn completion_works_without_command_docs() {
        let commands = CommandDocs::from_names(&list([string("GET"), string("set")]));
        assert_eq!(commands.complete("g"), (0, vec!["get".into()]));
        assert_eq!(commands.hint("get "), None);
    }
}
