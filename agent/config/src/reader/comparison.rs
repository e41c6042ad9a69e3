//! Parses `compare` and `compare_exclude`, of a group and of its database.

use std::path::{Path, PathBuf};

use crate::comparison::{ComparedPath, DatabaseComparison};
use crate::reader::section::{At, Section};
use crate::settings::GroupSettings;
use crate::value;

const PATHS_MAX: usize = 32;
/// The limit for all groups together. Each path takes ten bytes of a node's report.
const ALL_PATHS_MAX: usize = 256;

pub(super) fn paths(group: &Section<'_>) -> Vec<ComparedPath> {
    let listed = absolute_paths(group, "compare", "[\"/etc/haproxy\"]");
    if listed.len() > PATHS_MAX {
        let message = format!("`compare` lists {} paths, and the limit is {PATHS_MAX}", listed.len());
        group.error(group.key_span("compare"), message, "list their directories instead");
    }
    let excluded = absolute_paths(group, "compare_exclude", "[\"/etc/haproxy/node.cfg\"]");
    let is_below = |inner: &Path, outer: &Path| inner != outer && inner.starts_with(outer);
    for At { value, span } in &excluded {
        if !listed.iter().any(|outer| is_below(value, &outer.value)) {
            let message = format!("{} is not below a directory in `compare`", value.display());
            group.error(span.clone(), message, "remove it, or list its directory in `compare`");
        }
    }
    let mut paths: Vec<ComparedPath> = Vec::new();
    for At { value: path, span } in listed {
        if paths.iter().any(|known| known.path == path) {
            group.error(span, format!("`compare` lists {} twice", path.display()), "remove one of them");
        }
        let below = excluded.iter().map(|inner| &inner.value).filter(|inner| is_below(inner, &path));
        paths.push(ComparedPath { excluded: below.cloned().collect(), path });
    }
    paths
}

fn absolute_paths(group: &Section<'_>, key: &str, example: &str) -> Vec<At<PathBuf>> {
    let listed = group.strings(key, example).map_or_default(|list| list.value);
    let paths = listed.into_iter().map(|At { value: text, span }| {
        if let Err(reason) = value::absolute(text) {
            let help = format!("write absolute paths, as in {key} = {example}");
            group.error(span.clone(), format!("a path in `{key}` {reason}"), help);
        } else if text.contains(['*', '?']) {
            group.error(
                span.clone(),
                format!("`{key}` takes no wildcards"),
                "list the directory, or each file",
            );
        }
        At::new(Path::new(text).components().collect(), span)
    });
    paths.collect()
}

pub(super) fn check_total(groups: &[(&Section<'_>, GroupSettings)]) {
    let mut total = 0;
    let beyond = groups.iter().find(|(_, group)| {
        total += group.comparison.paths.len();
        total > ALL_PATHS_MAX
    });
    if let Some((section, _)) = beyond {
        let message = format!("the groups compare more than {ALL_PATHS_MAX} paths in all");
        section.error(section.key_span("compare"), message, "list their directories instead");
    }
}

pub(super) fn database(resource: &Section<'_>) -> Option<DatabaseComparison> {
    let words = [("warn", Some(true)), ("note", Some(false)), ("off", None)];
    let excluded = resource.strings("compare_exclude", "[\"archive_command\"]").into_iter();
    Some(DatabaseComparison {
        excluded: excluded.flat_map(|list| list.value).map(|name| name.value.to_owned()).collect(),
        warns: resource.choice("compare", &words).map_or(Some(false), |word| word.value)?,
    })
}
