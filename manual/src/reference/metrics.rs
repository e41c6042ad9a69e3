//! Generates the tables of docs/metrics.md from the exporter's source.
//!
//! Types and help texts come from the golden output, which has all families but not a series of each. So the
//! labels come from the exporter's calls. Each function with such calls fills the region of its name.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use syn::visit::{self, Visit};
use syn::{Expr, ExprMethodCall, ItemFn, Local, Pat};

use super::expect_region;
use super::schema::string;

const SOURCE: &str = include_str!("../../../agent/daemon/src/control/status/metrics.rs");
const GOLDEN: &str = include_str!("../../../agent/daemon/src/control/tests/metrics.txt");

/// The labels of every series.
const IMPLIED_LABELS: [&str; 2] = ["cluster", "node"];

struct Family {
    name: String,
    function: String,
    /// `None` if they could not be derived.
    labels: Option<Vec<String>>,
}

/// Collects the calls of the form `scrape.gauge("name", labels, ...)`.
#[derive(Default)]
struct Calls {
    function: String,
    /// The labels in each local variable of the function.
    variables: BTreeMap<String, Option<Vec<String>>>,
    families: Vec<Family>,
}

impl Calls {
    /// Returns the names in an expression that is built of `("name", value)` pairs.
    fn labels(&self, expression: &Expr) -> Option<Vec<String>> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "any other expression is not a label")]
        match expression {
            Expr::Tuple(pair) => Some(vec![string(pair.elems.first()?)?]),
            Expr::Path(variable) => self.variables.get(&variable.path.get_ident()?.to_string())?.clone(),
            Expr::Array(array) => {
                let parts: Option<Vec<_>> = array.elems.iter().map(|part| self.labels(part)).collect();
                Some(parts?.concat())
            }
            Expr::Reference(reference) => self.labels(&reference.expr),
            Expr::Index(slice) => self.labels(&slice.expr),
            Expr::MethodCall(call) if call.method == "concat" => self.labels(&call.receiver),
            _ => None,
        }
    }
}

impl Visit<'_> for Calls {
    fn visit_item_fn(&mut self, function: &ItemFn) {
        self.function = function.sig.ident.to_string();
        self.variables.clear();
        visit::visit_item_fn(self, function);
    }

    fn visit_local(&mut self, local: &Local) {
        if let (Pat::Ident(variable), Some(value)) = (&local.pat, &local.init) {
            self.variables.insert(variable.ident.to_string(), self.labels(&value.expr));
        }
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        let is_scrape = matches!(&*call.receiver, Expr::Path(receiver) if receiver.path.is_ident("scrape"));
        let Some(name) = call.args.first().and_then(string).filter(|_| is_scrape) else { return };
        let name = format!("xbeat_{name}");
        let mut labels = call.args.get(1).and_then(|labels| self.labels(labels));
        if let Some(labels) = labels.as_mut().filter(|_| call.method == "state_set") {
            labels.extend(call.args.get(2).and_then(string));
        }
        if !self.families.iter().any(|family| family.name == name) {
            self.families.push(Family { name, function: self.function.clone(), labels });
        }
    }
}

/// Returns the rest of the first line of the golden output that begins with `prefix`.
fn golden_line(prefix: &str) -> Option<&'static str> {
    GOLDEN.lines().find_map(|line| line.strip_prefix(prefix))
}

fn row(Family { name, labels, .. }: &Family) -> Result<String> {
    let labels = labels.as_ref().context("its labels cannot be derived")?;
    let kind = golden_line(&format!("# TYPE {name} ")).context("it has no type")?;
    let help = golden_line(&format!("# HELP {name} ")).context("it has no help text")?;
    let name = if kind == "counter" { format!("{name}_total") } else { name.clone() };

    let sample = if kind == "histogram" { format!("{name}_count{{") } else { format!("{name}{{") };
    if let Some(sample) = golden_line(&sample) {
        let exported = sample.split("\",").filter_map(|pair| Some(pair.split_once('=')?.0));
        let exported = exported.filter(|label| !IMPLIED_LABELS.contains(label));
        let derived = labels.iter().filter(|label| !IMPLIED_LABELS.contains(&label.as_str()));
        ensure!(exported.eq(derived), "{labels:?} are not the labels of {sample}");
    }
    Ok(format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", ")))
}

#[test]
fn metrics_page_lists_the_families() -> Result<()> {
    let mut calls = Calls::default();
    calls.visit_file(&syn::parse_file(SOURCE)?);
    assert_eq!(calls.families.len(), GOLDEN.matches("# TYPE ").count(), "a family has no known call");
    for families in calls.families.chunk_by(|left, right| left.function == right.function) {
        let mut table = String::from("| metric | type | labels | meaning |\n|---|---|---|---|\n");
        for family in families {
            table += &row(family).context(family.name.clone())?;
        }
        expect_region("metrics.md", &families[0].function, &table);
    }
    Ok(())
}
