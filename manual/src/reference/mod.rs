//! Generates the reference pages of `docs/` from the code. Each test fails if its page is outdated, and
//! rewrites it if `UPDATE_PAGES` is set.

mod commands;
mod json;
mod metrics;
mod schema;

use std::path::Path;
use std::{env, fs};

/// Compares `text` with the part of a page between `<!-- begin NAME -->` and `<!-- end NAME -->`.
#[track_caller]
fn expect_region(page: &str, name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let old = fs::read_to_string(&path).unwrap();
    let (begin, end) = (format!("<!-- begin {name} -->\n"), format!("<!-- end {name} -->"));
    let around = old.split_once(&begin).zip(old.split_once(&end));
    let Some(((before, _), (_, after))) = around else { panic!("docs/{page} has no region {name}") };
    let new = [before, &begin, text, &end, after].concat();
    if env::var_os("UPDATE_PAGES").is_some() {
        return fs::write(path, new).unwrap();
    }
    assert!(old == new, "{name} in docs/{page} is outdated: run this test with UPDATE_PAGES=1");
}
