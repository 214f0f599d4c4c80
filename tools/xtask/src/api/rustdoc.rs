//! Lists a tree's public API from rustdoc's JSON, following re-exports and type aliases across the workspace's crates.
//!
//! Hidden items count, so a `#[doc(hidden)]` alias keeps an old name. A type that users cannot name but get from a public function or
//! field is listed under the path of that member, as `concur::Node::status->0`.

use super::{Api, EXHAUSTIVE_FACT, Listing, NAMED_TYPE_PREFIX, PUBLIC_CRATES, STRUCT_LITERAL_FACT, signature};
use crate::shell::{CommandExt, command_line, read_file};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The compiler implements these for its own use, and the set changes between toolchains.
const UNSTABLE_TRAITS: [&str; 4] = ["Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"];

pub(super) fn list(tree: &Path, build_dir: &Path) -> Result<Api> {
    let output_dir = build_dir.join("doc");
    // Cargo leaves the output of removed crates behind.
    let _ = std::fs::remove_dir_all(&output_dir);
    let mut cargo_doc = command_line("cargo doc --locked -q --workspace --no-deps --lib");
    // JSON output is unstable, and RUSTC_BOOTSTRAP enables it on the stable toolchain.
    cargo_doc
        .env("RUSTC_BOOTSTRAP", "1")
        .env("RUSTDOCFLAGS", "-Z unstable-options --output-format json --document-hidden-items --cap-lints allow");
    cargo_doc.args(["--config", "profile.dev.package.\"*\".opt-level=0"]).arg("--target-dir").arg(build_dir).current_dir(tree).run()?;

    let mut crates = BTreeMap::new();
    for entry in std::fs::read_dir(&output_dir)? {
        let path = entry?.path();
        if path.extension() == Some("json".as_ref()) {
            crates.insert(path.file_stem().unwrap_or_default().display().to_string(), serde_json::from_str(&read_file(&path)?)?);
        }
    }
    list_crates(&crates, &PUBLIC_CRATES.map(|name| name.replace('-', "_")))
}

fn list_crates(crates: &BTreeMap<String, Value>, roots: &[String]) -> Result<Api> {
    let mut walker = Walker {
        crates,
        definitions: BTreeMap::new(),
        public_paths: BTreeMap::new(),
        pending_values: Vec::new(),
        pending_types: Vec::new(),
        listing: Listing::new(),
    };
    for (name, json) in crates {
        for (id, summary) in json["paths"].as_object().into_iter().flatten().filter(|(_, summary)| summary["crate_id"] == 0) {
            walker.definitions.insert(definition_key(summary), Item { krate: name, json: &json["index"][id] });
        }
    }
    for name in roots {
        let (krate, json) = crates.get_key_value(name).with_context(|| format!("rustdoc wrote no {name}.json"))?;
        walker.walk_module(name, Item { krate, json: &json["index"][json["root"].to_string()] }, &mut Vec::new())?;
    }
    walker.list_types()?;
    for (path, item) in std::mem::take(&mut walker.pending_values) {
        walker.add_signature(&path, "type", item, None)?;
    }
    let with_canonical_path =
        |paths: &BTreeSet<String>| paths.iter().cloned().zip(paths.first().cloned().into_iter().cycle()).collect::<Vec<_>>();
    Ok(Api { canonical_paths: walker.public_paths.values().flat_map(with_canonical_path).collect(), listing: walker.listing })
}

/// An entry in a crate's `index`.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    krate: &'a str,
    json: &'a Value,
}

type ItemId<'a> = (&'a str, Option<u64>);

impl<'a> Item<'a> {
    pub(super) fn id(self) -> ItemId<'a> {
        (self.krate, self.json["id"].as_u64())
    }

    fn name(self) -> &'a str {
        self.json["name"].as_str().unwrap_or_default()
    }

    /// The kind, such as `struct`, and its details.
    pub(super) fn inner(self) -> (&'a str, &'a Value) {
        tagged(&self.json["inner"])
    }

    fn is_exhaustive(self) -> bool {
        !self.json["attrs"].to_string().contains("non_exhaustive")
    }
}

pub(super) struct Walker<'a> {
    crates: &'a BTreeMap<String, Value>,
    /// The workspace's items by kind and defining path.
    definitions: BTreeMap<String, Item<'a>>,
    /// The public paths of each type and trait.
    public_paths: BTreeMap<ItemId<'a>, BTreeSet<String>>,
    /// Types and traits whose members are still to be listed.
    pending_types: Vec<(String, Item<'a>)>,
    /// Functions, constants and aliases of external types, whose types are still to be listed.
    pending_values: Vec<(String, Item<'a>)>,
    listing: Listing,
}

impl<'a> Walker<'a> {
    fn walk_module(&mut self, path: &str, module: Item<'a>, ancestors: &mut Vec<ItemId<'a>>) -> Result<()> {
        if ancestors.contains(&module.id()) {
            return Ok(());
        }
        ancestors.push(module.id());
        let (_, details) = module.inner();
        // A glob can import an enum's variants too.
        for item in self.items(module, &details["items"]).into_iter().chain(self.items(module, &details["variants"])) {
            match item.inner() {
                ("use", import) => match (self.resolve(module, &import["id"])?, import["is_glob"] == true) {
                    (Some(source), true) => self.walk_module(path, source, ancestors)?,
                    (Some(source), false) => self.add_item(path, import["name"].as_str().unwrap_or_default(), source, ancestors)?,
                    (None, _) => self.add_fact(&format!("{path}::{}", import["name"].as_str().unwrap_or_default()), "external"),
                },
                _ => self.add_item(path, item.name(), item, ancestors)?,
            }
        }
        ancestors.pop();
        Ok(())
    }

    fn add_item(&mut self, parent: &str, name: &str, item: Item<'a>, ancestors: &mut Vec<ItemId<'a>>) -> Result<()> {
        let path = format!("{parent}::{name}");
        match item.inner() {
            ("module", _) if path == "concur_core::internal" => {}
            ("module", _) => {
                self.add_fact(&path, "mod");
                self.walk_module(&path, item, ancestors)?;
            }
            (kind @ ("struct" | "enum" | "union" | "type_alias" | "trait"), _) => {
                self.add_fact(&path, if kind == "trait" { "trait" } else { "type" });
                if let Some(definition) = self.follow_aliases(item)? {
                    self.public_paths.entry(definition.id()).or_default().insert(path.clone());
                    self.pending_types.push((path, definition));
                } else {
                    self.pending_values.push((path, item));
                }
            }
            (kind, details) => {
                self.add_fact(&path, &if kind == "function" { format!("fn/{}", parameter_count(details)) } else { kind.to_owned() });
                self.pending_values.push((path, item));
            }
        }
        Ok(())
    }

    /// Runs after all modules were walked, when every public name is known.
    fn list_types(&mut self) -> Result<()> {
        let cross_crate_impls = self.cross_crate_impls()?;
        while let Some((path, item)) = self.pending_types.pop() {
            let (kind, details) = item.inner();
            self.list_fields(&path, item, item)?;
            if kind == "enum" && item.is_exhaustive() && is_nameable(&path) {
                self.add_fact(&path, EXHAUSTIVE_FACT);
            }
            for variant in self.items(item, &details["variants"]).into_iter().filter(|_| is_nameable(&path)) {
                let path = format!("{path}::{}", variant.name());
                self.add_fact(&path, "variant");
                self.list_fields(&path, variant, item)?;
            }
            for member in self.items(item, &details["items"]) {
                self.list_member(&path, member, item)?;
                let (kind, details) = member.inner();
                let default = &details[if kind == "assoc_const" { "value" } else { "type" }];
                if details["has_body"] != true && default.is_null() {
                    self.add_fact(&path, &format!("requires {}", member.name()));
                }
            }
            let other_impls = cross_crate_impls.iter().filter(|(argument, _)| *argument == item.id()).map(|&(_, block)| block);
            for block in self.items(item, &details["impls"]).into_iter().chain(other_impls) {
                self.list_impl(&path, block, item)?;
            }
        }
        Ok(())
    }

    /// The trait implementations with a type argument from another crate of the workspace. rustdoc lists `impl From<A> for B` under `A`
    /// only if both are in one crate, so moving `A` would otherwise look like a break.
    fn cross_crate_impls(&self) -> Result<Vec<(ItemId<'a>, Item<'a>)>> {
        let mut impls = Vec::new();
        for (krate, json) in self.crates {
            for block in json["index"].as_object().into_iter().flatten().map(|(_, json)| Item { krate, json }) {
                let ("impl", details) = block.inner() else { continue };
                let mut ids = Vec::new();
                collect_type_ids(&details["trait"]["args"], &mut ids);
                for id in ids {
                    impls
                        .extend(self.resolve(block, id)?.filter(|argument| argument.krate != krate).map(|argument| (argument.id(), block)));
                }
            }
        }
        Ok(impls)
    }

    fn list_fields(&mut self, path: &str, item: Item<'a>, owner: Item<'a>) -> Result<()> {
        let shape = &item.inner().1["kind"];
        let named_shape = if shape["plain"].is_null() { &shape["struct"] } else { &shape["plain"] };
        for field in self.items(item, &named_shape["fields"]).into_iter().chain(self.items(item, &shape["tuple"])) {
            self.list_member(path, field, owner)?;
        }
        let has_private_fields =
            named_shape["has_stripped_fields"] == true || shape["tuple"].as_array().is_some_and(|ids| ids.contains(&Value::Null));
        if !shape.is_null() && !has_private_fields && item.is_exhaustive() && is_nameable(path) {
            self.add_fact(path, STRUCT_LITERAL_FACT);
        }
        Ok(())
    }

    fn list_impl(&mut self, path: &str, block: Item<'a>, owner: Item<'a>) -> Result<()> {
        let (_, details) = block.inner();
        if details["trait"].is_null() {
            return self.items(block, &details["items"]).into_iter().try_for_each(|member| self.list_member(path, member, owner));
        }
        if details["is_negative"] == true || !details["blanket_impl"].is_null() {
            return Ok(());
        }
        let trait_paths = match self.resolve(block, &details["trait"]["id"])? {
            Some(workspace_trait) => self.public_paths.get(&workspace_trait.id()).cloned().unwrap_or_default(),
            None => details["trait"]["path"].as_str().map(str::to_owned).into_iter().collect(),
        };
        let names = trait_paths.iter().filter_map(|path| path.rsplit("::").next());
        names.filter(|name| !UNSTABLE_TRAITS.contains(name)).for_each(|name| self.add_fact(path, &format!("impl {name}")));
        Ok(())
    }

    fn list_member(&mut self, path: &str, member: Item<'a>, owner: Item<'a>) -> Result<()> {
        let (name, (kind, details)) = (member.name(), member.inner());
        let (fact, value_type) = match kind {
            "function" => (format!("fn {name}/{}", parameter_count(details)), &details["sig"]["output"]),
            "struct_field" => (format!("field {name}"), details),
            _ => (format!("{} {name}", kind.trim_start_matches("assoc_")), &Value::Null),
        };
        self.add_fact(path, &fact);
        self.add_signature(path, name, member, Some(owner))?;
        if !is_nameable(path) {
            return Ok(());
        }
        let mut ids = Vec::new();
        collect_type_ids(value_type, &mut ids);
        let mut position = 0;
        for id in ids {
            let Some(item) = self.resolve(member, id)? else { continue };
            if let Some(definition) = self.follow_aliases(item)? {
                // Named types are listed here too, marked, so that exporting a type later is not reported as a break.
                let prefix = if self.public_paths.contains_key(&definition.id()) { NAMED_TYPE_PREFIX } else { "" };
                self.pending_types.push((format!("{prefix}{path}::{name}->{position}"), definition));
                position += 1;
            }
        }
        Ok(())
    }

    fn add_signature(&mut self, path: &str, name: &str, item: Item<'a>, owner: Option<Item<'a>>) -> Result<()> {
        if let Some(signature) = signature::render(self, item, owner).with_context(|| format!("{path}: {name}"))? {
            self.add_fact(path, &format!("{name}: {signature}"));
        }
        Ok(())
    }

    /// The first public path of a type or trait.
    pub(super) fn canonical_path(&self, item: Item<'a>) -> Option<&str> {
        self.public_paths.get(&item.id())?.first().map(String::as_str)
    }

    /// The name under which a type outside the workspace is defined, however it was imported.
    pub(super) fn external_name(&self, context: Item<'a>, path: &Value) -> &'a str {
        let segments = self.crates[context.krate]["paths"][path["id"].to_string()]["path"].as_array();
        segments.and_then(|segments| segments.last()?.as_str()).unwrap_or_default()
    }

    fn add_fact(&mut self, path: &str, fact: &str) {
        self.listing.entry(path.to_owned()).or_default().insert(fact.to_owned());
    }

    /// The items of a list of ids in the crate of `context`. Private items are absent.
    fn items(&self, context: Item<'a>, ids: &Value) -> Vec<Item<'a>> {
        let index = &self.crates[context.krate]["index"];
        let item = |id: &Value| Some(Item { krate: context.krate, json: index.get(id.to_string())? });
        ids.as_array().into_iter().flatten().filter_map(item).collect()
    }

    /// The definition of an id in the crate of `context`, unless it is outside the workspace.
    pub(super) fn resolve(&self, context: Item<'a>, id: &Value) -> Result<Option<Item<'a>>> {
        let (json, id) = (&self.crates[context.krate], id.to_string());
        if json["index"][&id]["crate_id"] == 0 {
            return Ok(Some(Item { krate: context.krate, json: &json["index"][&id] }));
        }
        let summary = &json["paths"][&id];
        if !summary["path"][0].as_str().is_some_and(|krate| self.crates.contains_key(krate)) {
            return Ok(None);
        }
        let definition = self.definitions.get(&definition_key(summary)).copied();
        ensure!(definition.is_some(), "{} refers to {summary}, which rustdoc's output does not define", context.krate);
        Ok(definition)
    }

    fn follow_aliases(&self, item: Item<'a>) -> Result<Option<Item<'a>>> {
        match item.inner() {
            ("type_alias", alias) => {
                self.resolve(item, &alias["type"]["resolved_path"]["id"])?.map_or(Ok(None), |next| self.follow_aliases(next))
            }
            _ => Ok(Some(item)),
        }
    }
}

/// The variant name and the contents of a serialised enum.
pub(super) fn tagged(json: &Value) -> (&str, &Value) {
    json.as_object().and_then(|object| object.iter().next()).map_or(("", &Value::Null), |(kind, details)| (kind, details))
}

/// Variants and struct literals can be written only with a type's name.
fn is_nameable(path: &str) -> bool {
    !path.contains("->")
}

fn definition_key(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

fn parameter_count(function: &Value) -> usize {
    function["sig"]["inputs"].as_array().map_or(0, Vec::len)
}

/// The ids of all named types in a type expression.
fn collect_type_ids<'a>(json: &'a Value, ids: &mut Vec<&'a Value>) {
    match json {
        Value::Array(values) => values.iter().for_each(|value| collect_type_ids(value, ids)),
        Value::Object(fields) => {
            ids.extend(fields.get("resolved_path").map(|path| &path["id"]));
            fields.values().for_each(|value| collect_type_ids(value, ids));
        }
        _ => {}
    }
}
