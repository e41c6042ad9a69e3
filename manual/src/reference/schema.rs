//! Derives the shape of the JSON formats from the sources of `agent-api`, as serde does.
//!
//! Only the types and attributes that the formats use are known. Any other is an error.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use syn::parse::ParseStream;
use syn::{Attribute, Expr, ExprLit, Fields, GenericArgument, Item, Lit, LitStr, PathArguments, Token, Type};

#[derive(Debug)]
pub(super) enum Shape {
    Boolean,
    Number,
    Text,
    Time,
    /// A problem code. They have a page of their own.
    Code,
    /// An object whose fields vary.
    Any,
    Words(Vec<String>),
    Nullable(Box<Self>),
    List(Box<Self>),
    Map(Box<Self>),
    Object(Vec<Field>),
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub doc: String,
    pub shape: Shape,
    /// Whether the key can be absent.
    pub is_optional: bool,
}

/// A variant of an enum with data.
#[derive(Debug)]
pub(super) struct Variant {
    /// The value of the tag.
    pub name: String,
    pub doc: String,
    /// The alternative sets of fields, each with its description. Only an untagged enum gives several.
    pub forms: Vec<(String, Vec<Field>)>,
}

/// The top-level items of all source files.
pub(super) struct Schema(Vec<Item>);

impl Schema {
    pub(super) fn read() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut items = read_items(&root.join("agent/api/src"))?;
        // The causes of a transition are also part of the wire format.
        items.extend(syn::parse_file(&fs::read_to_string(root.join("agent-common/src/cause.rs"))?)?.items);
        Ok(Self(items))
    }

    /// Returns the fields of a struct. A flattened enum is left to [`Self::variants`].
    pub(super) fn object(&self, name: &str) -> Result<Vec<Field>> {
        let Item::Struct(item) = self.find(name)? else { bail!("{name} is no struct") };
        serde_options(&item.attrs, &[])?;
        self.fields(&item.fields).context(name.to_owned())
    }

    /// Returns the variants of an enum that has its type in the field `tag`.
    pub(super) fn variants(&self, name: &str, tag: &str) -> Result<Vec<Variant>> {
        let Item::Enum(item) = self.find(name)? else { bail!("{name} is no enum") };
        let options = serde_options(&item.attrs, &["tag", "rename_all"])?;
        ensure!(options.get("tag") == Some(tag), "{name} is not tagged by {tag}");
        ensure!(options.get("rename_all") == Some("snake_case"), "{name} is not in snake case");
        let mut variants = Vec::new();
        for variant in &item.variants {
            let options = serde_options(&variant.attrs, &["rename"])?;
            let name = options.get("rename").map_or(snake_case(&variant.ident.to_string()), str::to_owned);
            let forms = self.forms(&variant.fields).context(name.clone())?;
            variants.push(Variant { name, doc: doc(&variant.attrs), forms });
        }
        Ok(variants)
    }

    fn forms(&self, fields: &Fields) -> Result<Vec<(String, Vec<Field>)>> {
        let Fields::Unnamed(content) = fields else { return Ok(vec![(String::new(), self.fields(fields)?)]) };
        let (name, _) = split_type(&content.unnamed.first().context("no content")?.ty)?;
        let Item::Enum(item) = self.find(&name)? else {
            return Ok(vec![(String::new(), self.object(&name)?)]);
        };
        ensure!(serde_options(&item.attrs, &["untagged"])?.has("untagged"), "{name} has a tag");
        let mut forms = Vec::new();
        for variant in &item.variants {
            serde_options(&variant.attrs, &[])?;
            forms.push((doc(&variant.attrs), self.fields(&variant.fields)?));
        }
        Ok(forms)
    }

    fn fields(&self, declared: &Fields) -> Result<Vec<Field>> {
        let mut fields = Vec::new();
        for field in declared {
            let ident = field.ident.as_ref().context("a field has no name")?.to_string();
            let options =
                serde_options(&field.attrs, &["rename", "skip", "flatten", "with", "skip_serializing_if"])?;
            if options.has("skip") {
                continue;
            }
            if options.has("flatten") {
                let (name, _) = split_type(&field.ty)?;
                if !matches!(self.find(&name)?, Item::Enum(_)) {
                    fields.extend(self.object(&name)?);
                }
                continue;
            }
            let shape = match options.get("with") {
                None => self.shape(&field.ty).context(ident.clone())?,
                Some("millis" | "micros") => Shape::Nullable(Box::new(Shape::Number)),
                Some(module) => bail!("{ident} is serialized by the unknown module {module}"),
            };
            let skipped_if = options.get("skip_serializing_if");
            let shape = match (skipped_if, shape) {
                (Some("Option::is_none"), Shape::Nullable(inner)) => *inner,
                (_, shape) => shape,
            };
            let name = options.get("rename").map_or(ident, str::to_owned);
            fields.push(Field { name, doc: doc(&field.attrs), shape, is_optional: skipped_if.is_some() });
        }
        Ok(fields)
    }

    fn shape(&self, ty: &Type) -> Result<Shape> {
        let (name, argument) = split_type(ty)?;
        Ok(match (name.as_str(), argument) {
            ("bool", None) => Shape::Boolean,
            ("u8" | "u16" | "u32" | "u64" | "usize" | "f64", None) => Shape::Number,
            ("String" | "Sentence", None) => Shape::Text,
            ("Timestamp", None) => Shape::Time,
            ("Value", None) => Shape::Any,
            ("Option", Some(inner)) => Shape::Nullable(Box::new(self.shape(inner)?)),
            ("Vec", Some(inner)) => Shape::List(Box::new(self.shape(inner)?)),
            ("BTreeMap", Some(inner)) => Shape::Map(Box::new(self.shape(inner)?)),
            ("Word", Some(inner)) => match split_type(inner)?.0.as_str() {
                "Code" => Shape::Code,
                state => Shape::Words(self.words(state)?),
            },
            (_, None) => Shape::Object(self.object(&name)?),
            (_, Some(_)) => bail!("unknown generic type {name}"),
        })
    }

    /// Returns the words of a state enum, from its entry in `words!` or `word_enums!`.
    fn words(&self, state: &str) -> Result<Vec<String>> {
        let mut words = Vec::new();
        for item in &self.0 {
            if let Item::Macro(call) = item
                && call
                    .mac
                    .path
                    .segments
                    .iter()
                    .any(|name| name.ident == "words" || name.ident == "word_enums")
            {
                words.extend(call.mac.parse_body_with(|body: ParseStream<'_>| parse_words(body, state))?);
            }
        }
        ensure!(!words.is_empty(), "{state} has no words");
        Ok(words)
    }

    fn find(&self, name: &str) -> Result<&Item> {
        let mut found = self.0.iter().filter(|item| {
            matches!(item, Item::Struct(item) if item.ident == name)
                || matches!(item, Item::Enum(item) if item.ident == name)
        });
        let item = found.next().with_context(|| format!("unknown type {name}"))?;
        ensure!(found.next().is_none(), "several types are named {name}");
        Ok(item)
    }
}

fn read_items(directory: &Path) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            items.extend(read_items(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            items.extend(syn::parse_file(&fs::read_to_string(path)?)?.items);
        }
    }
    Ok(items)
}

/// Returns the name of a type, and its last type argument.
fn split_type(ty: &Type) -> Result<(String, Option<&Type>)> {
    let Type::Path(ty) = ty else { bail!("a type has no name") };
    let segment = ty.path.segments.last().context("empty path")?;
    if let PathArguments::AngleBracketed(arguments) = &segment.arguments
        && let Some(GenericArgument::Type(argument)) = arguments.args.last()
    {
        return Ok((segment.ident.to_string(), Some(argument)));
    }
    Ok((segment.ident.to_string(), None))
}

/// Parses entries such as `State { Value = "word" }` and `pub enum State { Value => "word" }`, and returns the words of
/// `state`.
fn parse_words(body: ParseStream<'_>, state: &str) -> syn::Result<Vec<String>> {
    let mut words = Vec::new();
    while !body.is_empty() {
        Attribute::parse_outer(body)?;
        body.parse::<syn::Visibility>()?;
        body.parse::<Option<Token![enum]>>()?;
        let name: syn::Ident = body.parse()?;
        let entry;
        syn::braced!(entry in body);
        let values = entry.parse_terminated(parse_word, Token![,])?;
        words.extend(values.into_iter().filter(|_| name == state));
    }
    Ok(words)
}

fn parse_word(value: ParseStream<'_>) -> syn::Result<String> {
    Attribute::parse_outer(value)?;
    value.parse::<syn::Ident>()?;
    if value.peek2(syn::LitInt) {
        value.parse::<Token![=]>()?;
        value.parse::<syn::LitInt>()?;
    }
    value.parse::<Token![=]>()?;
    value.parse::<Option<Token![>]>>()?;
    Ok(value.parse::<LitStr>()?.value())
}

/// The keys and values in `#[serde(...)]`. A flag has an empty value.
struct Options(Vec<(String, String)>);

impl Options {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }
}

/// Fails on an option that is not in `known`, except for `default`, which does not affect the output.
fn serde_options(attributes: &[Attribute], known: &[&str]) -> Result<Options> {
    let mut options = Vec::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
        attribute.parse_nested_meta(|option| {
            let key = option.path.require_ident()?.to_string();
            if key != "default" && !known.contains(&key.as_str()) {
                return Err(option.error(format!("unknown serde option {key}")));
            }
            let has_value = option.input.peek(Token![=]);
            let value = if has_value { option.value()?.parse::<LitStr>()?.value() } else { String::new() };
            options.push((key, value));
            Ok(())
        })?;
    }
    Ok(Options(options))
}

/// Returns the doc comment as one line.
fn doc(attributes: &[Attribute]) -> String {
    let comments = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let text: String =
        comments.filter_map(|comment| string(&comment.meta.require_name_value().ok()?.value)).collect();
    text.trim().to_owned()
}

/// Returns the value of a string literal.
pub(super) fn string(expression: &Expr) -> Option<String> {
    if let Expr::Lit(ExprLit { lit: Lit::Str(literal), .. }) = expression {
        Some(literal.value())
    } else {
        None
    }
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
