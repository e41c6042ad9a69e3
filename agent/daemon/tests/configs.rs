//! Checks that the examples in configs/ and in the documentation are valid, and that the alerts and the
//! dashboard use existing metrics.

#![expect(clippy::unwrap_used, reason = "a test ends where something is missing")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent_api::event::EventKind;
use agent_config::keys::{self, KeyError};
use agent_config::machine::{Interface, ThisMachine};
use agent_core::{Instant, Snapshot};
use agent_daemon::channels::executor::ExecutorView;
use agent_daemon::channels::pings::PingView;
use agent_daemon::control::status::inputs::{AgentInfo, StatusInputs};
use agent_daemon::control::status::metrics;
use agent_daemon::handover::process::{Invocation, Process};
use agent_kernel::xdp::counters::NoKernel;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs")
}

fn examples() -> Vec<(String, String)> {
    let mut examples: Vec<(String, String)> = std::fs::read_dir(directory())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
        .map(|path| (path.display().to_string(), std::fs::read_to_string(&path).unwrap()))
        .collect();
    examples.sort();
    examples
}

#[test]
fn every_example_is_valid() {
    let examples = examples();
    assert!(examples.len() >= 4, "the examples are gone: {examples:?}");
    for (name, text) in &examples {
        for host in ["alpha", "beta"] {
            let read = agent_config::parse(name, text, host);
            let (settings, warnings) = read.unwrap_or_else(|errors| {
                panic!("{}", errors.render(agent_config::reader::RenderStyle::Plain))
            });
            assert_eq!(settings.node_name(settings.me), host);
            // The only permitted warning is the one about the tie-break, which the example explains.
            let unexpected = warnings.iter().filter(|warning| !warning.message.contains("tie_break"));
            assert_eq!(unexpected.count(), 0, "{name}: {warnings:#?}");
        }
    }
}

#[test]
fn the_smallest_examples_are_small() {
    for (file, most) in [("two-node.toml", 30), ("services.toml", 40)] {
        let (_, text) = examples().into_iter().find(|(name, _)| name.ends_with(file)).unwrap();
        assert!(text.lines().count() <= most, "{file}: {} lines", text.lines().count());
    }
}

#[test]
fn examples_in_the_docs_are_valid() {
    let (_, example) =
        examples().into_iter().find(|(name, _)| name.ends_with("three-node-witness.toml")).unwrap();
    let (cluster, _) = example.split_once("[[group]]").unwrap();
    for (page, least) in [("services.md", 3), ("postgresql.md", 1)] {
        let text = std::fs::read_to_string(directory().join("../docs").join(page)).unwrap();
        let blocks = toml_blocks(&text).collect::<Vec<_>>();
        assert!(blocks.len() >= least, "{page}: {blocks:?}");
        // A page may show alternatives for one group.
        let is_alternative = |block: &&str| block.starts_with("[[group]]\nname = \"web\"");
        for file in blocks.chunk_by(|_, next| page != "services.md" || !is_alternative(next)) {
            let read = agent_config::parse(page, &(cluster.to_owned() + &file.concat()), "alpha");
            read.unwrap_or_else(|errors| {
                panic!("{}", errors.render(agent_config::reader::RenderStyle::Plain))
            });
        }
    }
}

/// Each table of an example replaces the one of that name in a complete file.
#[test]
fn each_table_of_the_configuration_has_a_valid_example() {
    let base: toml::Table = include_str!("../../../configs/three-node-witness.toml").parse().unwrap();
    let page = std::fs::read_to_string(directory().join("../docs/configuration.md")).unwrap();
    for section in page.split("\n## ").filter(|section| section.starts_with("`[")) {
        assert!(toml_blocks(section).next().is_some(), "no example for {}", section.lines().next().unwrap());
    }
    for block in toml_blocks(&page) {
        let mut file = base.clone();
        file.extend(block.parse::<toml::Table>().unwrap());
        if let Err(errors) = agent_config::parse("configuration.md", &file.to_string(), "alpha") {
            panic!("{block}\n{}", errors.render(agent_config::reader::RenderStyle::Plain));
        }
    }
}

/// Returns the path and text of each page in docs/guides.
fn guides() -> Vec<(String, String)> {
    let mut pages: Vec<(String, String)> = std::fs::read_dir(directory().join("../docs/guides"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| (path.display().to_string(), std::fs::read_to_string(&path).unwrap()))
        .collect();
    pages.sort();
    pages
}

fn toml_blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap())
}

/// Returns the file that a reader assembles from a block of a guide and docs/guides/cluster.md.
fn complete_file(guide: &str, block: &str) -> String {
    if block.contains("[cluster]") || !guide.contains("(cluster.md)") {
        return block.to_owned();
    }
    let base = std::fs::read_to_string(directory().join("../docs/guides/cluster.md")).unwrap();
    let has_fencing = guide.contains("cluster.md#shared-disks");
    let shared = toml_blocks(&base).filter(|shared| has_fencing || !shared.starts_with("[[fence]]"));
    shared.chain([block]).collect()
}

/// Each machine finds itself and its interfaces in the file.
#[test]
fn the_file_of_each_guide_is_valid_on_every_node() {
    let interface = |name: &str, address: [u8; 4]| Interface {
        name: name.to_owned(),
        addresses: vec![(std::net::IpAddr::from(address), 24)],
    };
    let mut files = 0;
    let readme = ("README.md".to_owned(), include_str!("../../../README.md").to_owned());
    for (page, text) in guides().into_iter().chain([readme]) {
        // Other blocks are parts of the base, or excerpts that the routed tests run.
        for block in toml_blocks(&text).filter(|block| block.contains("[[group]]")) {
            let file = complete_file(&text, block);
            files += 1;
            let nodes = if file.contains("policy = \"two-node\"") { 2 } else { 3 };
            for last in 1..=nodes {
                let interfaces = vec![
                    interface("eth0", [10, 0, 0, last]),
                    interface("eth1", [198, 51, 100, last]),
                    interface("eth2", [10, last, 0, 2]),
                ];
                let machine =
                    ThisMachine { host_name: "localhost".to_owned(), interfaces, is_virtual: false };
                let read = agent_config::reader::parse_on(&machine, &page, &file);
                let (settings, warnings) = read.unwrap_or_else(|errors| {
                    panic!("{}", errors.render(agent_config::reader::RenderStyle::Plain))
                });
                // Every pair is warned about its tie-break.
                let unexpected = warnings.iter().find(|warning| !warning.message.starts_with("tie_break"));
                assert_eq!(unexpected, None, "{page}");
                let mut served = settings.groups.iter().flat_map(|group| &group.addresses);
                assert!(served.all(|address| address.has_interface()), "{page}");
            }
        }
    }
    assert!(files >= 8, "only {files} files were found");
}

#[test]
fn the_example_of_a_key_file_cannot_be_used_as_it_is() {
    use std::os::unix::fs::PermissionsExt as _;
    let temp_dir = tempfile::tempdir().unwrap();
    let copy = temp_dir.path().join("keys.toml");
    std::fs::copy(directory().join("keys.toml.example"), &copy).unwrap();
    std::fs::set_permissions(&copy, std::fs::Permissions::from_mode(0o600)).unwrap();
    let Err(KeyError::Invalid { findings, .. }) = keys::load(&copy) else {
        panic!("the example is a usable key")
    };
    assert_eq!(findings.len(), 1, "{findings:#?}");
    assert!(findings[0].message.contains("base64"), "{findings:#?}");
}

/// Returns the metric names, without the suffixes of histogram and counter series.
fn families() -> Vec<String> {
    let (name, text) = examples().into_iter().find(|(name, _)| name.ends_with("two-node.toml")).unwrap();
    let (settings, _) = agent_config::parse(&name, &text, "alpha").unwrap();
    let config = PathBuf::from("xbeat.toml");
    let invocation = Invocation { config, socket: None, log_refused: false, binary: "xbeat".into() };
    let (gate, process) = (agent_core::config::GateKind::Kernel, Process::new(invocation, Instant(1)));
    let agent = AgentInfo::new(Arc::new(settings), Box::new(NoKernel), gate, process);
    let inputs = StatusInputs {
        agent: &agent,
        snapshot: &Snapshot::default(),
        pings: &PingView::default(),
        services: &ExecutorView::default(),
        now: Instant(1),
    };
    let text = metrics::render(&inputs);
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn alerts_and_dashboard_use_metrics_that_exist() {
    let families = families();
    for file in ["alerts.yaml", "grafana-dashboard.json"] {
        let text = std::fs::read_to_string(directory().join(file)).unwrap();
        let used: Vec<&str> = text
            // The name of a recording rule has colons.
            .split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c))
            .filter(|word| word.starts_with("xbeat_"))
            .collect();
        assert!(used.len() > 5, "{file} asks for {used:?}");
        for name in used {
            let known = ["", "_total", "_bucket", "_count", "_sum"].iter().any(|end| {
                name.strip_suffix(end).is_some_and(|name| families.iter().any(|family| family == name))
            });
            assert!(known, "{file} asks for {name}, which is none of {families:?}");
        }
    }
}

#[test]
fn docs_list_every_metric_and_configuration_key() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let metrics = std::fs::read_to_string(docs.join("metrics.md")).unwrap();
    for family in families() {
        assert!(metrics.contains(&format!("`{family}")), "docs/metrics.md does not list {family}");
    }
    let page = std::fs::read_to_string(docs.join("configuration.md")).unwrap();
    let (_, full) = examples().into_iter().find(|(name, _)| name.ends_with("full.toml")).unwrap();
    let keys =
        full.lines().filter_map(|line| line.trim_start_matches("# ").split_once(" = ")).map(|(key, _)| key);
    let mut count = 0;
    for key in keys.filter(|key| !key.contains(' ')) {
        count += 1;
        assert!(page.contains(&format!("`{key}`")), "docs/configuration.md does not say what {key} is");
    }
    assert!(count > 25, "only {count} keys were looked for");
}

#[test]
fn hooks_can_subscribe_to_every_kind_of_event_but_their_own() {
    // The error for an unknown kind lists all valid kinds.
    let error = serde_json::from_str::<EventKind>(r#"{"event": "?"}"#).unwrap_err().to_string();
    let kinds: Vec<&str> = error.split('`').skip(3).step_by(2).filter(|kind| *kind != "hook").collect();
    assert_eq!(kinds, agent_config::services::EVENT_KINDS, "{error}");
}

#[test]
fn files_named_in_the_docs_exist() {
    let root = directory().join("..");
    let docs = std::fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(|page| root.join(page));
    let mut named = 0;
    let guide_paths = guides().into_iter().map(|(page, _)| PathBuf::from(page));
    let docs = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    for page in docs.chain(pages).chain(guide_paths) {
        let text = std::fs::read_to_string(&page).unwrap();
        // Every second piece stands between backticks.
        for path in text.split('`').skip(1).step_by(2) {
            let top_dir = path.split_once('/').map_or("", |(top_dir, _)| top_dir);
            if !top_dir.is_empty()
                && top_dir != "target"
                && root.join(top_dir).is_dir()
                && !path.contains([' ', '*', '<'])
            {
                assert!(root.join(path).exists(), "{} names `{path}`, which does not exist", page.display());
                named += 1;
            }
        }
    }
    assert!(named > 40, "only {named} files were found in the pages");
}
