//! Human-readable text that keeps a list of the shell commands in it, so that a program can offer them
//! without parsing the text.

use std::ops::{Add, Deref};

use agent_config::shell::shell_word;
use serde::{Deserialize, Serialize};

/// Human-readable text with its commands. Only the text is serialized.
///
/// There is no `Display`, because `format!` would lose the commands. Join sentences with `+`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Sentence {
    text: String,
    commands: Vec<Command>,
}

/// A shell command. Its fixed words come from xbeat's code; names and paths are added with [`Self::arg`],
/// which quotes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub line: String,
    /// Where to run the command.
    #[serde(rename = "place")]
    pub run_on: RunOn,
    /// How the sentence names that target, such as " on beta".
    #[serde(rename = "place_text")]
    run_on_text: String,
}

/// The nodes on which to run a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunOn {
    /// On the node that reports it.
    Here,
    On(Vec<String>),
    OnEachNode,
    /// On a node that the operator must choose, as the sentence describes.
    OnSomeNode,
}

impl Command {
    pub fn new(words: &'static str) -> Self {
        Self { line: words.to_owned(), run_on: RunOn::Here, run_on_text: String::new() }
    }

    pub fn arg(mut self, argument: &str) -> Self {
        self.line += " ";
        self.line += &shell_word(argument);
        self
    }

    pub fn on(self, node: &str) -> Self {
        Self { run_on: RunOn::On(vec![node.to_owned()]), run_on_text: format!(" on {node}"), ..self }
    }

    /// Targets nodes that the sentence has already named.
    pub fn there(self, nodes: Vec<String>) -> Self {
        Self { run_on: RunOn::On(nodes), run_on_text: " there".to_owned(), ..self }
    }
}

impl Sentence {
    /// Returns a command whose target the surrounding text names. `line` is already quoted.
    pub(crate) fn command(line: String, run_on: RunOn) -> Self {
        Command { line, run_on, run_on_text: String::new() }.into()
    }

    /// Appends another sentence after a space, unless it is empty.
    pub fn then(self, next: impl Into<Self>) -> Self {
        let next = next.into();
        if next.is_empty() { self } else { self + " " + next }
    }

    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Restores the commands, which serialization drops.
    pub fn set_commands(&mut self, commands: Vec<Command>) {
        self.commands = commands;
    }
}

impl Deref for Sentence {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl From<Command> for Sentence {
    fn from(command: Command) -> Self {
        Self { text: format!("`{}`{}", command.line, command.run_on_text), commands: vec![command] }
    }
}

/// A text without commands.
impl From<String> for Sentence {
    fn from(text: String) -> Self {
        Self { text, commands: Vec::new() }
    }
}

impl From<&String> for Sentence {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&str> for Sentence {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Sentence> for String {
    fn from(sentence: Sentence) -> Self {
        sentence.text
    }
}

impl<T: Into<Self>> Add<T> for Sentence {
    type Output = Self;

    fn add(mut self, next: T) -> Self {
        let next = next.into();
        self.text += &next.text;
        self.commands.extend(next.commands);
        self
    }
}

impl<T: Into<Sentence>> Add<T> for Command {
    type Output = Sentence;

    fn add(self, next: T) -> Sentence {
        Sentence::from(self) + next
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, Sentence};

    #[test]
    fn name_cannot_inject_a_shell_command() {
        for (name, expected) in [
            ("web", "xbeat cleanup web"),
            ("getty@tty1.service", "xbeat cleanup getty@tty1.service"),
            ("web; reboot", "xbeat cleanup 'web; reboot'"),
            ("it's $(reboot)", r"xbeat cleanup 'it'\''s $(reboot)'"),
            ("", "xbeat cleanup ''"),
        ] {
            assert_eq!(Command::new("xbeat cleanup").arg(name).line, expected);
        }
    }

    #[test]
    fn a_sentence_names_where_to_run_its_commands() {
        let command = || Command::new("xbeat status");
        for (sentence, expected) in [
            (Sentence::from("Run ") + command(), "Run `xbeat status`"),
            (command().on("beta") + " says why", "`xbeat status` on beta says why"),
            (
                Sentence::from("Look at beta: ") + command().there(vec![]),
                "Look at beta: `xbeat status` there",
            ),
        ] {
            assert_eq!((&*sentence, sentence.commands().len()), (expected, 1));
        }
    }
}
