//! Formats TOML values that several sections of an import share.

use std::path::Path;

use agent_common::NodeId;

use crate::services::OnNodes;
use crate::value::quoted;

pub(super) fn list<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    toml::Value::from(texts.into_iter().map(|text| text.as_ref().to_owned()).collect::<Vec<_>>()).to_string()
}

/// Formats `run`: a program, or a list of the program and its arguments.
pub(super) fn run(program: &Path, arguments: &[String]) -> String {
    let program = program.to_string_lossy();
    if arguments.is_empty() {
        quoted(&program)
    } else {
        list(std::iter::once(&*program).chain(arguments.iter().map(String::as_str)))
    }
}

/// Formats the `user` line, with a leading newline.
pub(super) fn user(name: Option<&str>) -> String {
    name.map_or_default(|name| format!("\nuser = {}", quoted(name)))
}

/// Formats the `nodes` line, unless the setting applies to all nodes.
pub(super) fn on_nodes(on: OnNodes, nodes: &[String]) -> String {
    match on {
        OnNodes::All => String::new(),
        OnNodes::Only(ids) => {
            let names = NodeId::all().zip(nodes).filter(|(id, _)| ids.contains(*id)).map(|(_, name)| name);
            format!("nodes = {}\n", list(names))
        }
    }
}
