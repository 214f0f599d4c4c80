//! Renders the types of rustdoc's JSON as text that stays the same under compatible edits.
//!
//! Aliases are expanded, type parameters are numbered, and lifetimes other than `'static` are omitted. A type of the workspace is written as
//! one of its public paths, or as `_` if it has none. Other types are written as their names.

use super::UNNAMED_TYPE;
use super::rustdoc::{Item, Walker, tagged};
use anyhow::{Result, bail};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The type of a function, field, constant or alias. `owner` is the type that `Self` stands for.
pub(super) fn render<'a>(walker: &Walker<'a>, item: Item<'a>, owner: Option<Item<'a>>) -> Result<Option<String>> {
    let mut renderer = Renderer { walker, context: item, owner, parameters: BTreeMap::new() };
    Ok(Some(match item.inner() {
        ("function", function) => renderer.render_function(function)?,
        ("struct_field", field) => renderer.render_type(field)?,
        ("constant" | "static" | "assoc_const" | "type_alias", details) => renderer.render_type(&details["type"])?,
        _ => return Ok(None),
    }))
}

struct Renderer<'w, 'a> {
    walker: &'w Walker<'a>,
    /// An item of the crate to which the ids belong.
    context: Item<'a>,
    owner: Option<Item<'a>>,
    /// The text of each type parameter.
    parameters: BTreeMap<String, String>,
}

impl Renderer<'_, '_> {
    fn render_function(&mut self, function: &Value) -> Result<String> {
        let qualifiers = ["async", "unsafe"].into_iter().filter(|name| function["header"][format!("is_{name}")] == true);
        let mut text = qualifiers.map(|name| format!("{name} ")).collect::<String>() + &self.render_call(&function["sig"])?;
        let mut constraints = BTreeSet::new();
        for parameter in elements(&function["generics"]["params"]).filter(|parameter| parameter["kind"]["type"]["is_synthetic"] == false) {
            let subject = self.render_parameter(&parameter["name"]);
            let bounds = self.render_bounds(&parameter["kind"]["type"]["bounds"])?;
            constraints.extend(bounds.iter().map(|bound| format!("{subject} is {bound}")));
        }
        for predicate in elements(&function["generics"]["where_predicates"]).filter_map(|predicate| predicate.get("bound_predicate")) {
            let subject = self.render_type(&predicate["type"])?;
            constraints.extend(self.render_bounds(&predicate["bounds"])?.iter().map(|bound| format!("{subject} is {bound}")));
        }
        if !constraints.is_empty() {
            text += &format!(" where {}", Vec::from_iter(constraints).join(", "));
        }
        Ok(text)
    }

    /// A function's inputs are pairs of a name and a type; those of `Fn(…)` are types.
    fn render_call(&mut self, call: &Value) -> Result<String> {
        let inputs = self.render_list(elements(&call["inputs"]).map(|input| input.get(1).unwrap_or(input)))?;
        Ok(if call["output"].is_null() { format!("({inputs})") } else { format!("({inputs}) -> {}", self.render_type(&call["output"])?) })
    }

    fn render_list<'v>(&mut self, types: impl Iterator<Item = &'v Value>) -> Result<String> {
        Ok(types.map(|json| self.render_type(json)).collect::<Result<Vec<_>>>()?.join(", "))
    }

    fn render_type(&mut self, json: &Value) -> Result<String> {
        let (kind, details) = tagged(json);
        let mutability = if details["is_mutable"] == true { "mut " } else { "" };
        Ok(match kind {
            "resolved_path" => self.render_path(details)?,
            "generic" => self.render_parameter(details),
            "primitive" => text(details).to_owned(),
            "tuple" => format!("({})", self.render_list(elements(details))?),
            "slice" => format!("[{}]", self.render_type(details)?),
            "array" => format!("[{};{}]", self.render_type(&details["type"])?, text(&details["len"])),
            "borrowed_ref" if details["lifetime"] == "'static" => format!("&'static {mutability}{}", self.render_type(&details["type"])?),
            "borrowed_ref" => format!("&{mutability}{}", self.render_type(&details["type"])?),
            "raw_pointer" => format!("*{mutability}{}", self.render_type(&details["type"])?),
            "function_pointer" => format!("fn{}", self.render_call(&details["sig"])?),
            "impl_trait" => format!("impl {}", self.render_bounds(details)?.join(" + ")),
            "dyn_trait" => format!("dyn {}", self.render_bounds(&details["traits"])?.join(" + ")),
            "qualified_path" => format!("{}.{}", self.render_type(&details["self_type"])?, text(&details["name"])),
            _ => bail!("unknown kind of type in rustdoc's output: {json}"),
        })
    }

    fn render_parameter(&mut self, name: &Value) -> String {
        if name == "Self" {
            return "Self".into();
        }
        let number = self.parameters.len();
        self.parameters.entry(text(name).to_owned()).or_insert_with(|| format!("T{number}")).clone()
    }

    fn render_bounds(&mut self, bounds: &Value) -> Result<Vec<String>> {
        let mut rendered = Vec::new();
        for bound in elements(bounds) {
            let bound = bound.get("trait_bound").unwrap_or(bound);
            if let Some(path) = bound.get("trait") {
                rendered.push(format!("{}{}", if bound["modifier"] == "maybe" { "?" } else { "" }, self.render_path(path)?));
            } else if bound["outlives"] == "'static" {
                rendered.push("'static".into());
            }
        }
        rendered.sort();
        Ok(rendered)
    }

    fn render_path(&mut self, path: &Value) -> Result<String> {
        let (mut arguments, bracketed) = (Vec::new(), &path["args"]["angle_bracketed"]);
        for argument in elements(&bracketed["args"]) {
            match tagged(argument) {
                ("type", json) => arguments.push(self.render_type(json)?),
                ("const", constant) => arguments.push(text(&constant["expr"]).to_owned()),
                _ => {}
            }
        }
        for constraint in elements(&bracketed["constraints"]) {
            let binding = match tagged(&constraint["binding"]) {
                ("equality", term) => self.render_type(&term["type"])?,
                (_, bounds) => self.render_bounds(bounds)?.join(" + "),
            };
            arguments.push(format!("{}={binding}", text(&constraint["name"])));
        }
        let name = match self.walker.resolve(self.context, &path["id"])? {
            Some(alias) if alias.inner().0 == "type_alias" => {
                let declared = elements(&alias.inner().1["generics"]["params"]).filter(|parameter| parameter["kind"]["lifetime"].is_null());
                let parameters = declared.map(|parameter| text(&parameter["name"]).to_owned()).zip(arguments).collect();
                return Renderer { context: alias, parameters, ..*self }.render_type(&alias.inner().1["type"]);
            }
            Some(item) if arguments.is_empty() && self.owner.is_some_and(|owner| owner.id() == item.id()) => "Self",
            Some(item) => self.walker.canonical_path(item).unwrap_or(UNNAMED_TYPE),
            None => self.walker.external_name(self.context, path),
        };
        Ok(match path["args"].get("parenthesized") {
            Some(call) => format!("{name}{}", self.render_call(call)?),
            None if arguments.is_empty() => name.to_owned(),
            None => format!("{name}<{}>", arguments.join(", ")),
        })
    }
}

fn elements(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten()
}

fn text(json: &Value) -> &str {
    json.as_str().unwrap_or_default()
}
