//! `xbeat explain`: prints entries of the problem reference. It needs neither an agent nor a configuration.

use agent_api::problem::{Code, DatabaseCause};
use clap::Args;

use crate::print::{self, Exit, Failure};

const INTRODUCTION: &str = "\
# Problems

Each problem in [`xbeat status`](status.md#problems) has one of these codes. The quoted text is the message and its remedy, in which words in capitals stand for the details. `xbeat explain CODE` prints the same entry.
";

const DATABASE_CAUSES: &str = "\
## Database causes

`database_blocked` and `database_unwritable` name one of these in their `cause`. `xbeat explain CAUSE` prints its text.

| cause | meaning |
|---|---|
";

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Codes or database causes from `xbeat status`, such as node_down [default: list all codes]
    #[arg(value_name = "CODE")]
    codes: Vec<String>,
    /// Print the whole reference, as Markdown
    #[arg(long, conflicts_with = "codes")]
    all: bool,
}

pub(crate) fn explain(args: &ExplainArgs) -> Result<Exit, Failure> {
    let text = if args.all {
        reference()
    } else if args.codes.is_empty() {
        Code::ALL
            .iter()
            .map(|code| format!("{:<8}  {}\n", code.entry().severity.word(), code.word()))
            .collect()
    } else {
        args.codes.iter().map(|word| entry(word)).collect::<Result<Vec<_>, _>>()?.join("\n")
    };
    print::out(&text)?;
    Ok(Exit::Done)
}

fn entry(word: &str) -> Result<String, Failure> {
    match DatabaseCause::from_word(&normalize(word)) {
        Some(cause) => Ok(format!(
            "## {}\n\nA cause of database_blocked or database_unwritable. {}\n",
            cause.word(),
            cause.help()
        )),
        None => find(word).map(Code::reference),
    }
}

fn normalize(word: &str) -> String {
    word.to_ascii_lowercase().replace('-', "_")
}

fn find(word: &str) -> Result<Code, Failure> {
    let word = normalize(word);
    Code::from_word(&word).ok_or_else(|| {
        let similar: Vec<&str> = Code::ALL
            .iter()
            .map(|code| code.word())
            .filter(|known| !word.is_empty() && known.contains(&word))
            .collect();
        let hint = if similar.is_empty() {
            "`xbeat explain` lists all".to_owned()
        } else {
            format!("did you mean {}?", similar.join(", "))
        };
        Failure::new(Exit::Usage, format!("no problem has the code {word:?}: {hint}"))
    })
}

fn reference() -> String {
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| code.word());
    std::iter::once(INTRODUCTION.to_owned())
        .chain(codes.into_iter().map(Code::reference))
        .chain([database_causes()])
        .collect::<Vec<_>>()
        .join("\n")
}

fn database_causes() -> String {
    let rows = DatabaseCause::ALL.iter().map(|cause| format!("| `{}` | {} |\n", cause.word(), cause.help()));
    DATABASE_CAUSES.to_owned() + &rows.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `UPDATE_PAGES=1` rewrites the page.
    #[test]
    fn the_page_has_an_entry_for_each_code() {
        crate::compare::compare("../../../docs/problems.md", &reference());
    }

    #[test]
    fn the_command_adds_the_message_and_the_remedy() {
        let end = "\n\n> NODE is fenced from its shared storage. Reboot NODE.\n";
        assert!(entry("node_storage_fenced").is_ok_and(|text| text.ends_with(end)));
    }

    #[test]
    fn a_database_cause_has_its_own_text() {
        assert!(entry("Awaits-Checkpoint").is_ok_and(|text| text.ends_with("No action is needed.\n")));
    }

    #[test]
    fn an_unknown_code_gets_suggestions() {
        assert_eq!(find("Node-Down").ok(), Some(Code::NodeDown));
        assert!(find("quorum").is_err_and(|failure| failure.text.ends_with("did you mean no_quorum?")));
    }
}
