//! Takes code blocks from the manual, and gives them the lab's addresses.

use anyhow::{Context as _, Result};

const NETWORKS: [(&str, &str); 2] = [("10.0.0.", "10.77.0."), ("192.168.7.", "10.77.1.")];

pub fn readdress(text: &str) -> String {
    NETWORKS.iter().fold(text.to_owned(), |text, (manual, lab)| text.replace(manual, lab))
}

/// Returns the first code block of a page that has this language and contains `text`.
pub fn block(page: &str, language: &str, text: &str) -> Result<String> {
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    let found = blocks.find(|block| block.contains(text));
    found.map(readdress).with_context(|| format!("the page has no {language} block with {text:?}"))
}
