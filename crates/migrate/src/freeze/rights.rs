//! Decides whether the rules of a user allow a write, by the server's own table of commands.

use meridian_resp::Value;

use crate::{error::Result, source::SourceNode};

/// A command or subcommand that changes data.
#[derive(Debug)]
struct WriteCommand {
    /// In lower case; `container|name` for a subcommand.
    name: String,
    /// Each with its `@`.
    categories: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct WriteCommands(Vec<WriteCommand>);

impl WriteCommands {
    /// Reads the table, or the server's refusal.
    pub(super) fn read(node: &mut SourceNode) -> Result<std::result::Result<WriteCommands, String>> {
        Ok(node.try_call(&["COMMAND"])?.and_then(|listed| {
            WriteCommands::parse(&listed).ok_or_else(|| "the reply to COMMAND is not understood".to_owned())
        }))
    }

    /// The table in a reply to COMMAND.
    pub(crate) fn parse(listed: &Value) -> Option<WriteCommands> {
        let mut commands = Vec::new();
        collect(listed, &mut commands);
        (!commands.is_empty()).then_some(WriteCommands(commands))
    }

    /// Whether the command writes. A subcommand is named `container|name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|command| command.name.eq_ignore_ascii_case(name))
    }

    /// The rules that deny all writes: the category, and the commands of modules that are not in it.
    pub(super) fn denying_rules(&self) -> Vec<String> {
        let others = self.0.iter().filter(|command| !command.categories.iter().any(|one| one == "@write"));
        std::iter::once("-@write".to_owned())
            .chain(others.map(|command| format!("-{}", command.name)))
            .collect()
    }

    /// A writing command that these rules, or one of their selectors, allow.
    pub(super) fn first_allowed(&self, rules: &[String]) -> Option<&str> {
        let selectors = rules.iter().filter_map(|rule| rule.strip_prefix('(')?.strip_suffix(')'));
        let mut lists: Vec<Vec<&str>> = selectors.map(|selector| selector.split(' ').collect()).collect();
        lists.push(rules.iter().map(String::as_str).collect());
        let is_allowed = |command: &&WriteCommand| {
            lists.iter().any(|rules| rules.iter().rev().find_map(|rule| command.verdict(rule)) == Some(true))
        };
        self.0.iter().find(is_allowed).map(|command| &command.name[..])
    }
}

impl WriteCommand {
    /// Whether a rule allows or denies the command; `None` if it does not concern it.
    fn verdict(&self, rule: &str) -> Option<bool> {
        let (sign, subject) = rule.split_at_checked(1).filter(|(sign, _)| ["+", "-"].contains(sign))?;
        let is = |name: &str| subject.eq_ignore_ascii_case(name);
        // Such a rule allows a command with one first argument.
        let is_partly = sign == "+" && subject.split_once('|').is_some_and(|(name, _)| name == self.name);
        let concerns = is("@all")
            || self.categories.iter().any(|category| is(category))
            || is(&self.name)
            || self.name.split_once('|').is_some_and(|(container, _)| is(container));
        (concerns || is_partly).then_some(sign == "+")
    }
}

/// Adds the writing commands in a reply to COMMAND, and their subcommands.
fn collect(listed: &Value, commands: &mut Vec<WriteCommand>) {
    for fields in listed.as_array().unwrap_or_default().iter().filter_map(Value::as_array) {
        let words = |at: usize| {
            fields.get(at).and_then(Value::as_array).unwrap_or_default().iter().filter_map(Value::as_str)
        };
        if let Some(name) = fields.first().and_then(Value::as_str)
            && (words(2).any(|flag| flag == "write") || words(6).any(|category| category == "@write"))
        {
            commands.push(WriteCommand {
                name: name.to_ascii_lowercase(),
                categories: words(6).map(str::to_owned).collect(),
            });
        }
        collect(fields.get(9).unwrap_or(&Value::Null), commands);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_rule_that_concerns_a_command_decides() {
        let command = |name: &str, categories: &str| WriteCommand {
            name: name.to_owned(),
            categories: categories.split_whitespace().map(str::to_owned).collect(),
        };
        let commands = WriteCommands(vec![
            command("set", "@write @string"),
            command("xgroup|create", "@write @stream"),
            command("bf.add", ""),
        ]);
        assert_eq!(commands.denying_rules(), ["-@write", "-bf.add"]);
        for (rules, allowed) in [
            ("on,~*,+@all,-@write,-bf.add", None),
            ("+@all,-@write", Some("bf.add")),
            ("-@all,+@string,-set,+get", None),
            ("-@all,+xgroup", Some("xgroup|create")),
            ("-@all,+set|key", Some("set")),
            ("-@all,(~a* -@all +@stream)", Some("xgroup|create")),
        ] {
            let rules: Vec<String> = rules.split(',').map(str::to_owned).collect();
            assert_eq!(commands.first_allowed(&rules), allowed, "{rules:?}");
        }
    }
}
