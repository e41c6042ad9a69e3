//! `cargo xtask docs`: builds `docs/` as a site, and finds dead links in the site and in the pages of the repository.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::{progress, setup::Need, shell, workspace::Workspace};

const PAGES: [&str; 9] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "docs",
    "bench",
    "tests",
    "xtask",
];
/// The directory outside `docs/` that its pages link to. The site has a copy at the same relative path.
const LINKED: &str = "configs";

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let site = workspace.target().join("site");
    build(workspace, &site)?;
    let pages = read_pages(workspace, &site)?;
    let dead = dead_links(&pages);
    if !dead.is_empty() {
        bail!("dead links:\n{}", dead.join("\n"));
    }
    progress::found("links", &format!("no dead links in {} pages", pages.len()));
    progress::found("site", &site.join("docs/index.html").display().to_string());
    Ok(())
}

fn build(workspace: &Workspace, site: &Path) -> Result<()> {
    if site.exists() {
        fs::remove_dir_all(site)?;
    }
    let mut mdbook = shell::command(Need::Mdbook.ensure(workspace)?);
    mdbook.current_dir(workspace.root()).args(["build", "docs", "--dest-dir"]).arg(site.join("docs"));
    progress::step("building the site", &mut mdbook)?;
    let mut copy = shell::command("cp");
    copy.current_dir(workspace.root()).args(["-r", LINKED]).arg(site);
    shell::output(&mut copy).map(drop)
}

fn read_pages(workspace: &Workspace, site: &Path) -> Result<BTreeMap<PathBuf, Page>> {
    let mut find = shell::command("find");
    find.current_dir(workspace.root()).args(PAGES).arg(site);
    let mut pages = BTreeMap::new();
    for file in shell::output(find.args(["-name", "*.md", "-o", "-name", "*.html"]))?.lines() {
        let file = workspace.root().join(file).canonicalize()?;
        let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let is_html = file.extension().is_some_and(|extension| extension == "html");
        pages.insert(file, if is_html { Page::from_html(&text) } else { Page::from_markdown(&text) });
    }
    Ok(pages)
}

#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: Vec<String>,
}

impl Page {
    /// Parses just enough HTML for mdbook's output.
    fn from_html(text: &str) -> Self {
        let values = |attribute| {
            let values = text.split(attribute).skip(1).filter_map(|rest| rest.split('"').next());
            values.map(str::to_owned).collect()
        };
        Self { links: values(" href=\""), anchors: values(" id=\"") }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the rest has no links")]
    fn from_markdown(text: &str) -> Self {
        let mut page = Self::default();
        let mut words = String::new();
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string())
                }
                Event::Start(Tag::Heading { .. }) => words.clear(),
                Event::Text(text) | Event::Code(text) => words.push_str(&text),
                Event::End(TagEnd::Heading(_)) => page.anchors.push(anchor(&words)),
                _ => {}
            }
        }
        page
    }
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn dead_links(pages: &BTreeMap<PathBuf, Page>) -> Vec<String> {
    let is_alive = |file: &Path, link: &str| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() { file.to_owned() } else { file.with_file_name(path) };
        let has_anchor = |page: &Page| page.anchors.iter().any(|known| known == anchor);
        target
            .canonicalize()
            .is_ok_and(|target| anchor.is_empty() || pages.get(&target).is_some_and(has_anchor))
    };
    let mut dead = Vec::new();
    for (file, page) in pages {
        let links = page.links.iter().filter(|link| !link.contains("://") && !is_alive(file, link));
        dead.extend(links.map(|link| format!("{}: {link}", file.display())));
    }
    dead.sort();
    dead
}

#[cfg(test)]
mod tests {
    use super::Page;

    #[test]
    fn a_page_has_links_and_anchors() {
        let text =
            "# `[[group]]` and `[[group.resource]]`\n\n| [a](b.md#c) |\n|---|\n\n```\n# no [link](x)\n```\n";
        let page = Page::from_markdown(text);
        assert_eq!(page.anchors, ["group-and-groupresource"]);
        assert_eq!(page.links, ["b.md#c"]);

        let page = Page::from_html(r#"<h1 id="top"><a class="header" href="b.html">b</a></h1>"#);
        assert_eq!((page.anchors, page.links), (vec!["top".to_owned()], vec!["b.html".to_owned()]));
    }
}
