//! Generates the tables of docs/status.md and docs/events.md. The descriptions are the doc comments in
//! `agent-api`.

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};

use super::expect_region;
use super::schema::{Field, Schema, Shape, Variant};

/// Fields that need no description, because they only name what their object is about. Nor do `state`, `from`
/// and `to` if their words are listed.
const IDENTIFIERS: [&str; 11] =
    ["name", "node", "peer", "group", "address", "interface", "link", "device", "service", "check", "file"];

/// Renders the table of the object at `path`, followed by a section for each nested object.
fn tables(path: &str, fields: &[Field]) -> Result<String> {
    let mut table = String::from("| field | type | meaning |\n|---|---|---|\n");
    let mut sections = Vec::new();
    for field in fields {
        let Field { name, doc, shape, is_optional } = field;
        let path = format!("{path}.{name}");
        let is_state = matches!(shape, Shape::Words(_)) && matches!(name.as_str(), "state" | "from" | "to");
        let is_obvious = is_state || IDENTIFIERS.contains(&name.as_str());
        ensure!(is_obvious || !doc.is_empty(), "{path} needs a doc comment");
        ensure!(!doc.contains("[`") && !doc.contains('|'), "the comment of {path} has a Rust link or a bar");
        let kind = describe(shape, &path, &mut sections)?;
        let optional = if *is_optional { "; optional" } else { "" };
        table += &format!("| `{name}` | {kind}{optional} | {doc} |\n");
    }
    Ok(table + &sections.concat())
}

/// Returns the text for the column "type", and adds the section of a nested object to `sections`.
fn describe(shape: &Shape, path: &str, sections: &mut Vec<String>) -> Result<String> {
    let element = format!("{path}[]");
    Ok(match shape {
        Shape::Boolean => "boolean".to_owned(),
        Shape::Number => "number".to_owned(),
        Shape::Text => "string".to_owned(),
        Shape::Time => "time".to_owned(),
        Shape::Code => "[problem code](problems.md)".to_owned(),
        Shape::Any => "object".to_owned(),
        Shape::Words(words) => format!("`{}`", words.join("`, `")),
        Shape::Nullable(inner) => format!("{} or null", describe(inner, path, sections)?),
        Shape::List(inner) => format!("array of {}", describe(inner, &element, sections)?),
        Shape::Map(inner) => format!("map of {}", describe(inner, &element, sections)?),
        Shape::Object(fields) => {
            sections.push(format!("\n### `{path}`\n\n{}", tables(path, fields)?));
            format!("[object](#{})", path.replace(['.', '[', ']'], ""))
        }
    })
}

fn event_section(Variant { name, doc, forms }: &Variant) -> Result<String> {
    ensure!(!doc.is_empty(), "the event {name} needs a doc comment");
    let mut text = format!("\n### `{name}`\n\n{doc}\n");
    for (doc, fields) in forms {
        if !doc.is_empty() {
            text += &format!("\n{doc}\n");
        }
        text += &format!("\n{}", tables(name, fields)?);
    }
    Ok(text)
}

/// Checks that serde's output has exactly the documented keys, types and words.
fn verify_object(object: &Map<String, Value>, fields: &[&Field]) -> Result<()> {
    for (key, value) in object {
        let field = fields.iter().find(|field| field.name == *key).context(format!("{key} is not listed"))?;
        verify(value, &field.shape).context(key.clone())?;
    }
    for field in fields {
        ensure!(field.is_optional || object.contains_key(&field.name), "{} is absent", field.name);
    }
    Ok(())
}

fn verify(value: &Value, shape: &Shape) -> Result<()> {
    match (shape, value) {
        (Shape::Boolean, Value::Bool(_))
        | (Shape::Number, Value::Number(_))
        | (Shape::Text | Shape::Time | Shape::Code, Value::String(_))
        | (Shape::Any, Value::Object(_))
        | (Shape::Nullable(_), Value::Null) => Ok(()),
        (Shape::Words(words), Value::String(word)) if words.contains(word) => Ok(()),
        (Shape::Nullable(inner), _) => verify(value, inner),
        (Shape::List(inner), Value::Array(list)) => list.iter().try_for_each(|item| verify(item, inner)),
        (Shape::Map(inner), Value::Object(map)) => map.values().try_for_each(|item| verify(item, inner)),
        (Shape::Object(fields), Value::Object(object)) => verify_object(object, &Vec::from_iter(fields)),
        _ => anyhow::bail!("{value} is no {shape:?}"),
    }
}

#[test]
fn status_page_lists_the_fields() -> Result<()> {
    let fields = Schema::read()?.object("Status")?;
    let text = format!("### Top level\n\n{}", tables("", &fields)?);
    let golden = include_str!("../../../agent/daemon/src/control/tests/status.json");
    verify(&serde_json::from_str(golden)?, &Shape::Object(fields))?;
    expect_region("status.md", "fields", &text);
    Ok(())
}

#[test]
fn events_page_lists_the_types() -> Result<()> {
    let schema = Schema::read()?;
    let common = schema.object("Event")?;
    let mut variants = schema.variants("EventKind", "event")?;
    variants.sort_by(|left, right| left.name.cmp(&right.name));

    let golden = include_str!("../../../agent/daemon/src/control/tests/events.txt");
    for line in golden.lines().filter(|line| line.starts_with('{')) {
        let mut event: Map<String, Value> = serde_json::from_str(line)?;
        let tag = event.remove("event").context(line)?;
        let variant = variants.iter().find(|variant| tag == variant.name).context(line)?;
        let mut forms = variant.forms.iter().map(|(_, own)| Vec::from_iter(common.iter().chain(own)));
        ensure!(forms.any(|fields| verify_object(&event, &fields).is_ok()), "no table describes {line}");
    }

    let sections: String = variants.iter().map(event_section).collect::<Result<_>>()?;
    expect_region("events.md", "types", &(tables("", &common)? + &sections));
    Ok(())
}
