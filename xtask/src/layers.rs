//! `cargo xtask layers`: checks that imports only go down the layers, and that only one directory accesses
//! database files. It reads the sources as text, and ignores tests.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    iter::Peekable,
    path,
};

use anyhow::{Context, Result, bail};

use crate::{progress, shell, workspace::Workspace};

/// For each checked package, the directories and files directly in `src`, from top to bottom. Those in one
/// string never import each other. Unlisted ones may import anything that creates no cycle.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "agent/cli/src",
        &[
            "doctor drill executor explain fence_peer import init join maintenance node notice push reboot report run top web",
            "change",
            "reload user_directory",
            "bootstrap check confirm_down exit_guard keygen",
            "outage_warning",
            "client",
            "masking print",
        ],
    ),
    (
        "agent/daemon/src",
        &[
            "run",
            "connections control probe_ports",
            "heartbeat",
            "addresses executor",
            "handover",
            "bgp",
            "channels",
        ],
    ),
    (
        "agent/api/src",
        &[
            "event_text history",
            "event request verdict",
            "status",
            "clients heartbeat_gaps notifications problem_status services transitions voters",
            "drill states version",
            "executor",
            "problem",
            "sentence time",
        ],
    ),
    (
        "agent/services/src",
        &["executor", "fencing group sidecars", "databases", "resources", "sequence util"],
    ),
    ("agent/kernel/src", &["connections", "xdp", "net", "netlink"]),
    (
        "agent/config/src",
        &[
            "import setup",
            "keys",
            "reader",
            "voters",
            "hosts",
            "addresses consistency loss",
            "settings",
            "encoding files machine shell value",
        ],
    ),
    (
        "agent/core/src",
        &[
            "reports",
            "replication",
            "node",
            "operator",
            "groups",
            "lease placement resources",
            "claims",
            "votes",
            "peers",
            "base",
        ],
    ),
    (
        "agent-common/src",
        &["receive", "wire", "auth", "maps", "beat frame", "cause datagram format health ids reject"],
    ),
    ("agent-ebpf/src", &[]),
    ("tests/lab/src", &[]),
    ("tests/src", &[]),
    ("tests/simulator/src", &[]),
    ("bench/src", &[]),
    ("xtask/src", &[]),
];

/// The commands that may use the daemon's internals. The others need only its API and files.
const DAEMON_USERS: [&str; 4] = ["run", "check", "doctor", "import"];
const COMMANDS: &str = "agent/cli/src";
const DAEMON: &str = "agent_daemon";

/// The database code, and the only directory in it that may access files.
const SERVICES: &str = "agent/services/src";
const DATABASES: &str = "databases/";
const OWNER: &str = "databases/owner/";
/// Import path segments that give access to files or other processes.
const FILE_MODULES: [&str; 7] = [
    "fs",
    "agent_config::files",
    "nix::fcntl",
    "nix::sys::signal::kill",
    "nix::sys::socket",
    "nix::sys::stat",
    "nix::sys::statvfs",
];
/// The methods of `std::path::Path` that access the file system. They take no arguments, unlike their
/// namesakes on the database's `Owner`.
const PATH_IO_METHODS: [&str; 10] = [
    "canonicalize",
    "exists",
    "is_dir",
    "is_file",
    "is_symlink",
    "metadata",
    "read_dir",
    "read_link",
    "symlink_metadata",
    "try_exists",
];

/// The database engines, and the names that they may not use: those of the controller's state, and of the modules that drive them.
const ENGINES: [&str; 3] = ["databases/postgresql/", "databases/mariadb/", "databases/redis/"];
const CONTROLLER_NAMES: [&str; 12] = [
    "Controller",
    "Decision",
    "DesiredState",
    "ClusterView",
    "Goal",
    "Report",
    "SyncSet",
    "Channel",
    "Directives",
    "runner",
    "sync_set",
    "last_version",
];

/// A module by its path from the crate's root, which is empty.
type Module = Vec<String>;

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let (mut findings, mut touched) = (Vec::new(), Vec::new());
    for &(source, layers) in LAYERS {
        let root = workspace.root().join(source);
        let listed = shell::output(shell::command("find").arg(&root).args(["-name", "*.rs"]))?;
        let mut files = BTreeMap::new();
        for file in listed.lines() {
            let name = path::Path::new(file).strip_prefix(&root)?.to_string_lossy().into_owned();
            files.insert(name, fs::read_to_string(file).with_context(|| format!("cannot read {file}"))?);
        }
        let mut found = check(&files, layers);
        if source == COMMANDS {
            found.extend(forbidden_daemon_uses(&files));
        }
        if source == SERVICES {
            touched = direct_file_accesses(&files);
            found.extend(deciding_engines(&files));
        }
        findings.extend(found.iter().map(|finding| format!("{source}/{finding}")));
    }
    if !findings.is_empty() {
        let help = "move shared code to a lower layer, or pass it as an argument; the layers are in xtask/src/layers.rs";
        bail!("imports must run downwards:\n{}\n{help}", findings.join("\n"));
    }
    if !touched.is_empty() {
        bail!(
            "only {SERVICES}/{OWNER} may touch the files of a database:\n{}\ncall a method of `Owner` there, or add one",
            touched.join("\n")
        );
    }
    progress::found("layers", "imports run downwards");
    Ok(())
}

/// Returns all imports that go upwards or create a cycle.
fn check(files: &BTreeMap<String, String>, layers: &[&str]) -> Vec<String> {
    let mut paths_of = Vec::new();
    let mut modules = BTreeSet::new();
    for (file, source) in files.iter().filter(|(file, _)| !is_test(file)) {
        let module = module(file);
        paths_of.extend(paths(source).into_iter().map(|path| (file, module.clone(), path)));
        modules.insert(module);
    }
    // A module's imports can be imported from it in turn; resolve them to their origin.
    let mut names = BTreeMap::new();
    for (_, module, path) in &paths_of {
        names.insert((module.clone(), path.words.last().cloned().unwrap_or_default()), path.words.clone());
    }
    let mut edges: BTreeMap<(Module, Module), Vec<String>> = BTreeMap::new();
    for (file, from, path) in &paths_of {
        let Some(to) = resolve(&modules, &names, from, &path.words, 0) else { continue };
        let Some(edge) = edge(from, &to, path) else { continue };
        edges.entry(edge).or_default().push(format!("{file}:{}: {}", path.line, path.words.join("::")));
    }
    let layer = |module: &Module| {
        let [name] = module.as_slice() else { return None };
        layers.iter().position(|layer| layer.split(' ').any(|parent| parent == name))
    };
    let mut findings = Vec::new();
    for ((from, to), imports) in &edges {
        let (importer, imported) = (from.join("/"), to.join("/"));
        let why = match layer(from).zip(layer(to)) {
            Some((from, to)) if from < to => continue,
            Some(_) => format!("`{importer}` must not import `{imported}`, which is not below it"),
            None if reaches(&edges, to, from) => {
                format!("`{importer}` uses `{imported}`, which uses it in turn")
            }
            None => continue,
        };
        findings.extend(imports.iter().map(|import| format!("{import}: {why}")));
    }
    findings
}

/// Returns the dependency edge that an import creates. Sibling modules, including their contents, must not
/// form a cycle. A parent module calls its children and holds their shared types and constants, so a child
/// depends on it only by calling one of its functions.
fn edge(from: &Module, to: &Module, path: &Path) -> Option<(Module, Module)> {
    let common = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    let below = |module: &Module| module[..module.len().min(common + 1)].to_vec();
    let counts = match (from.len() > common, to.len() > common) {
        (true, true) => true,
        // Top-level files are covered by the table of layers.
        _ if common == 0 => false,
        (false, true) => !path.is_reexport,
        (true, false) => path.is_function() && path.words.last() != to.last(),
        (false, false) => false,
    };
    counts.then(|| (below(from), below(to)))
}

/// Returns the uses of the daemon by commands that may not use it.
fn forbidden_daemon_uses(files: &BTreeMap<String, String>) -> Vec<String> {
    let mut findings = Vec::new();
    for (file, source) in files.iter().filter(|(file, _)| !is_test(file)) {
        if module(file).first().is_some_and(|command| DAEMON_USERS.contains(&command.as_str())) {
            continue;
        }
        let lines = tokens(source).into_iter().filter(|(_, token)| *token == DAEMON);
        findings.extend(lines.map(|(line, _)| {
            format!("{file}:{line}: {DAEMON}: only {} may use the daemon's inside", DAEMON_USERS.join(", "))
        }));
    }
    findings
}

/// Returns where an engine names what only the controller and its runner may know.
fn deciding_engines(files: &BTreeMap<String, String>) -> Vec<String> {
    let engines = files
        .iter()
        .filter(|(file, _)| ENGINES.iter().any(|engine| file.starts_with(engine)) && !is_test(file));
    let mut findings = Vec::new();
    for (file, source) in engines {
        let names = tokens(source).into_iter().filter(|(_, word)| CONTROLLER_NAMES.contains(word));
        findings.extend(names.map(|(line, word)| {
            format!("{file}:{line}: an engine makes no decisions, and must not name `{word}`")
        }));
    }
    findings
}

/// Returns the accesses to database files that bypass `Owner`.
fn direct_file_accesses(files: &BTreeMap<String, String>) -> Vec<String> {
    let is_bound = |file: &str| file.starts_with(DATABASES) && !file.starts_with(OWNER) && !is_test(file);
    let mut findings = Vec::new();
    for (file, source) in files.iter().filter(|(file, _)| is_bound(file)) {
        let modules = paths(source).into_iter().map(|path| (path.line, path.words.join("::")));
        let modules = modules.filter(|(_, path)| FILE_MODULES.iter().any(|module| has_part(path, module)));
        let found: BTreeSet<(usize, String)> = modules.chain(path_io_calls(source)).collect();
        findings.extend(found.into_iter().map(|(line, what)| format!("{SERVICES}/{file}:{line}: {what}")));
    }
    findings
}

/// Returns whether `part` is a whole segment, or several, of `path`.
fn has_part(path: &str, part: &str) -> bool {
    format!("::{path}::").contains(&format!("::{part}::"))
}

/// Returns the calls of [`PATH_IO_METHODS`].
fn path_io_calls(source: &str) -> Vec<(usize, String)> {
    let tokens = tokens(source);
    let calls = tokens.windows(4).filter_map(|call| match call {
        [(_, "."), (line, name), (_, "("), (_, ")")] if PATH_IO_METHODS.contains(name) => {
            Some((*line, format!(".{name}()")))
        }
        _ => None,
    });
    calls.collect()
}

fn is_test(file: &str) -> bool {
    file.ends_with("tests.rs") || file.contains("tests/")
}

fn module(file: &str) -> Module {
    let mut words: Module = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if words.last().is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str())) {
        words.pop();
    }
    words
}

/// An item of this or another crate, as a file names it.
struct Path {
    line: usize,
    words: Vec<String>,
    /// Whether this is a re-export.
    is_reexport: bool,
}

impl Path {
    fn is_function(&self) -> bool {
        self.words.last().is_some_and(|name| name.starts_with(char::is_lowercase))
    }
}

/// Returns all paths in `use` declarations, and all others that start with a module.
fn paths(source: &str) -> Vec<Path> {
    let mut tokens = tokens(source).into_iter().peekable();
    let mut paths = Vec::new();
    let mut is_shown = false;
    while let Some((_, token)) = tokens.next() {
        let is_path = tokens.next_if(|(_, next)| *next == "::").is_some();
        let mut found = Vec::new();
        if token == "use" {
            tree(&mut tokens, Vec::new(), &mut found);
        } else if is_path && token.starts_with(char::is_lowercase) {
            tree(&mut tokens, vec![token.to_owned()], &mut found);
        }
        paths.extend(found.into_iter().map(|(line, words)| Path { line, words, is_reexport: is_shown }));
        // As in `pub use` and `pub(crate) use`.
        is_shown = token == "pub" || is_shown && ["(", "crate", "super", ")"].contains(&token);
    }
    paths
}

/// Parses the rest of a path or `use` group after the prefix `words`.
fn tree<'a>(
    tokens: &mut Peekable<impl Iterator<Item = (usize, &'a str)>>,
    mut words: Vec<String>,
    paths: &mut Vec<(usize, Vec<String>)>,
) {
    while let Some((line, token)) = tokens.next() {
        if token == "{" {
            while tokens.next_if(|(_, next)| *next == "}").is_none() && tokens.peek().is_some() {
                tree(tokens, words.clone(), paths);
                tokens.next_if(|(_, next)| *next == ",");
            }
            return;
        }
        // A turbofish, as in `f::<u8>`.
        if token != "<" {
            words.push(token.to_owned());
        }
        if token == "<" || tokens.next_if(|(_, next)| *next == "::").is_none() {
            paths.push((line, words));
            return;
        }
    }
}

/// Returns the tokens with their line numbers, without comments and test-only code.
fn tokens(source: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    let mut is_test = false;
    for (number, line) in source.lines().enumerate() {
        is_test |= line == "#[cfg(test)]";
        let mut rest = if is_test { "" } else { line.split("//").next().unwrap_or_default() };
        while let Some(first) = rest.chars().next() {
            let is_word = |c: char| c.is_alphanumeric() || c == '_';
            let len = match rest.find(|c| !is_word(c)) {
                Some(0) if rest.starts_with("::") => 2,
                Some(0) => first.len_utf8(),
                Some(end) => end,
                None => rest.len(),
            };
            if !first.is_whitespace() {
                tokens.push((number + 1, &rest[..len]));
            }
            rest = &rest[len..];
        }
        // rustfmt ends an item in the column where it began.
        is_test &= line.starts_with([' ', '#']) || !line.ends_with([';', '}']);
    }
    tokens
}

/// Returns the module that contains a path's item; `None` if it is in another crate.
fn resolve(
    modules: &BTreeSet<Module>,
    names: &BTreeMap<(Module, String), Module>,
    from: &Module,
    words: &[String],
    depth: usize,
) -> Option<Module> {
    let child = |module: &Module, word: &String| [module.as_slice(), std::slice::from_ref(word)].concat();
    let mut at = from.clone();
    for (position, word) in words.iter().enumerate() {
        match word.as_str() {
            "crate" => at.clear(),
            "self" => {}
            "super" => drop(at.pop()),
            _ if modules.contains(&child(&at, word)) => at.push(word.clone()),
            _ if position == 0 => return None,
            _ => match names.get(&(at.clone(), word.clone())).filter(|_| depth < 4) {
                Some(imported) => at = resolve(modules, names, &at, imported, depth + 1)?,
                None => break,
            },
        }
    }
    Some(at)
}

fn reaches<T>(edges: &BTreeMap<(Module, Module), T>, from: &Module, to: &Module) -> bool {
    let mut seen = BTreeSet::from([from]);
    loop {
        let next: Vec<&Module> =
            edges.keys().filter(|(a, b)| seen.contains(a) && !seen.contains(b)).map(|(_, b)| b).collect();
        if next.is_empty() {
            return seen.contains(to);
        }
        seen.extend(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let files = files.iter().map(|(name, source)| ((*name).to_owned(), (*source).to_owned())).collect();
        check(&files, &["top", "left right", "base"])
    }

    #[test]
    fn upward_imports_are_detected() {
        let lib = ("lib.rs", "pub use top::helper::Help;\nmod top;\nmod left;\nmod right;\nmod base;\n");
        let top = ("top/mod.rs", "use crate::{base, left::{self, Left}};\n#[cfg(test)]\nmod tests;\n");
        let helper = ("top/helper.rs", "use super::Left;\npub struct Help;\n");
        let left = ("left.rs", "use crate::base::Base; // use crate::top;\n");
        let base = ("base/mod.rs", "#[cfg(test)]\nmod t {\n    use crate::top;\n}\nfn f() {}\n");
        let right = ("right/mod.rs", "use std::fmt;\n");
        let sound = [lib, top, helper, left, base, right];
        assert_eq!(findings(&sound), Vec::<String>::new());
        for (source, import) in [
            (
                "\nuse crate::top::helper;\n",
                "base/mod.rs:2: crate::top::helper: `base` must not import `top`",
            ),
            (
                "use super::{\n    left,\n    top::{helper::Help},\n};\n",
                "base/mod.rs:3: super::top::helper::Help",
            ),
            ("fn f() { crate::top::run() }\n", "base/mod.rs:1: crate::top::run"),
            ("use crate::Help;\n", "base/mod.rs:1: crate::Help: `base` must not import `top`"),
        ] {
            let found = findings(&[lib, top, helper, left, right, ("base/mod.rs", source)]);
            assert!(found.iter().any(|finding| finding.starts_with(import)), "{source}: {found:?}");
        }
        let found = findings(&[lib, top, helper, left, base, ("right/mod.rs", "use crate::left::Left;\n")]);
        assert_eq!(found.len(), 1, "neighbours never import each other: {found:?}");
    }

    #[test]
    fn only_some_commands_use_the_daemon() {
        let source = "use agent_api::status;\nfn f() { agent_daemon::run::run() }\n".to_owned();
        let files = ["check/machine.rs", "run.rs", "top.rs"].map(|file| (file.to_owned(), source.clone()));
        let found = forbidden_daemon_uses(&files.into());
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("top.rs:2: agent_daemon: only run, "), "{found:?}");
    }

    #[test]
    fn an_engine_may_not_name_the_state_of_the_controller() {
        let source = "use agent_core::replication::{Observation, SyncSet};\n";
        let files = ["databases/redis/mod.rs", "databases/runner.rs"]
            .map(|file| (file.to_owned(), source.to_owned()));
        assert_eq!(
            deciding_engines(&files.into()),
            ["databases/redis/mod.rs:1: an engine makes no decisions, and must not name `SyncSet`"]
        );
    }

    #[test]
    fn only_one_module_accesses_database_files() {
        let uses = "use std::{fs, io};\nuse agent_config::{files, services::Redis};\nuse nix::sys::signal::{Signal, kill};\n";
        let calls = "fn f(path: &Path, owner: &Owner) {\n    owner.exists(path);\n    path.exists();\n    std::fs::write(path, \"\");\n}\n";
        let tests = "#[cfg(test)]\nmod tests {\n    use std::fs;\n}\n";
        let sources = [
            ("databases/redis/conf.rs", uses),
            ("databases/redis/kept.rs", calls),
            ("databases/redis/mod.rs", tests),
            ("databases/owner/work.rs", uses),
            ("databases/postgresql/tests/moves.rs", uses),
            ("kinds/drbd.rs", uses),
        ];
        let files = sources.map(|(file, source)| (file.to_owned(), source.to_owned()));
        let found = direct_file_accesses(&files.into());
        let expected = [
            "conf.rs:1: std::fs",
            "conf.rs:2: agent_config::files",
            "conf.rs:3: nix::sys::signal::kill",
            "kept.rs:3: .exists()",
            "kept.rs:4: std::fs::write",
        ];
        assert_eq!(found, expected.map(|finding| format!("{SERVICES}/databases/redis/{finding}")));
    }

    #[test]
    fn cycles_are_found_regardless_of_the_table() {
        let files = [
            ("a/mod.rs", "use crate::b::B;\n"),
            ("b/mod.rs", "use crate::c::inner::C;\n"),
            ("c/mod.rs", "pub mod inner;\n"),
            ("c/inner.rs", "use crate::a;\n"),
            ("d.rs", "use crate::a;\n"),
        ];
        let found = findings(&files);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[2].starts_with("c/inner.rs:1: crate::a: `c` uses `a`, which"), "{found:?}");
        assert_eq!(findings(&files[1..]), Vec::<String>::new());
    }

    #[test]
    fn the_files_of_a_directory_form_no_cycle() {
        let parent = ("a/mod.rs", "mod left;\nmod right;\npub struct Shared;\npub fn go() { left::go() }\n");
        let left = ("a/left.rs", "use super::{Shared, right::Right};\npub fn go() {}\n");
        let right = ("a/right.rs", "use super::Shared;\npub struct Right;\n");
        assert_eq!(findings(&[parent, left, right]), Vec::<String>::new());
        let found = findings(&[parent, left, ("a/right.rs", "use super::left;\n")]);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found[1].starts_with("a/right.rs:1: super::left: `a/right` uses `a/left`, which"),
            "{found:?}"
        );
        let found = findings(&[parent, ("a/left.rs", "pub fn go() { super::go::<u8>() }\n"), right]);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[1].starts_with("a/left.rs:1: super::go: `a/left` uses `a`, which"), "{found:?}");
        let reexports = ("a/mod.rs", "mod left;\npub use left::go;\npub fn help() {}\n");
        assert_eq!(
            findings(&[reexports, ("a/left.rs", "use super::help;\npub fn go() {}\n")]),
            Vec::<String>::new()
        );
    }
}
