//! `Settings` holds a server's keys, merged from system properties, `zoo.cfg` and the dynamic configuration file.
//!
//! ZooKeeper copies the keys of `zoo.cfg` into its system properties, so the file overrides `-D`.

use super::keys::{self, KeySupport, PROPERTY_PREFIX};
use super::properties::{self, Property};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::text_file;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The keys of one server, and the notes that reading them has produced.
#[derive(Debug, Default)]
pub(super) struct Settings {
    file: PathBuf,
    entries: BTreeMap<String, Entry>,
    /// All system properties by their full names, for placeholders.
    system_properties: BTreeMap<String, String>,
    /// The keys that placeholders have used. They have an effect, even if they are unknown.
    expanded_keys: RefCell<BTreeSet<String>>,
    /// Each note, with the key that it reports as unknown.
    notes: RefCell<Vec<(String, Option<String>)>>,
    /// The keys without effect, by reason.
    ignored_keys: BTreeMap<&'static str, Vec<String>>,
}

#[derive(Debug)]
struct Entry {
    value: String,
    /// A file and line, a flag or a variable.
    origin: String,
}

impl Settings {
    /// Adds a system property, `NAME=VALUE`. Those of the JVM and of Java libraries are skipped.
    pub(super) fn add_system_property(&mut self, property: &str, origin: &str) {
        let (name, value) = property.split_once('=').unwrap_or((property, ""));
        let key = name.strip_prefix(PROPERTY_PREFIX).unwrap_or(name);
        self.system_properties.insert(name.into(), value.into());
        match keys::support_of(key) {
            KeySupport::Unknown if key == name && keys::nearest_key(key).is_none() => {
                self.ignored_keys.entry("it is not a property of ZooKeeper").or_default().push(name.into());
            }
            KeySupport::Read if !self.accept_spelling(name, key, origin) => {}
            _ => self.set(key, value.trim(), origin),
        }
    }

    /// Whether a system property sets `key`. A spelling that ZooKeeper ignores must not grant access. Other keys accept it with a note,
    /// because ignoring one that requires authentication would open a server that relies on it.
    fn accept_spelling(&self, name: &str, key: &str, origin: &str) -> bool {
        let proper_name = keys::property_name(key);
        if proper_name.as_deref() == Some(name) {
            return true;
        }
        let is_ignored = keys::grants_access(key) || proper_name.as_ref().is_some_and(|name| self.system_properties.contains_key(name));
        let effect = if is_ignored { "has no effect, as in ZooKeeper" } else { "takes effect, although ZooKeeper ignores it" };
        let remedy = proper_name.map_or_else(|| format!("set `{key}` in the file"), |name| format!("write `{name}`"));
        self.note(format!("{origin}: `{name}` {effect}; {remedy}"));
        !is_ignored
    }

    /// The value for the placeholder `${name}`.
    pub(super) fn resolve_placeholder(&self, name: &str) -> Option<&str> {
        self.expanded_keys.borrow_mut().insert(name.strip_prefix(PROPERTY_PREFIX).unwrap_or(name).into());
        self.system_properties.get(name).map(String::as_str)
    }

    /// Adds the keys of `zoo.cfg`, and of the dynamic configuration file that it names.
    pub(super) fn add_file(&mut self, file: &Path) -> CliResult {
        file.clone_into(&mut self.file);
        for (Property { key, value, .. }, origin) in read_properties(file)? {
            self.system_properties.insert(format!("{PROPERTY_PREFIX}{key}"), value.clone());
            match key.strip_prefix(PROPERTY_PREFIX) {
                Some(short_key) => self.note(format!("{origin}: `{key}` has no effect in this file, as in ZooKeeper; write `{short_key}`")),
                None => self.set(&key, &value, &origin),
            }
        }
        let Some(dynamic_file) = self.path("dynamicConfigFile") else { return Ok(()) };
        if let Some(key) = self.entries.keys().find(|key| is_membership_key(key)) {
            return Err(self.error(key, "with `dynamicConfigFile`, servers, groups and weights belong in that file"));
        }
        for (Property { key, value, .. }, origin) in read_properties(&dynamic_file)? {
            if is_membership_key(&key) {
                self.set(&key, &value, &origin);
            } else if key != "version" {
                return Err(invalid(format!("{origin}: `{key}` is not a server, a group or a weight; move it to {}", file.display())));
            }
        }
        Ok(())
    }

    /// Sets a key, and replaces an earlier value.
    pub(super) fn set(&mut self, key: &str, value: &str, origin: &str) {
        match keys::support_of(key) {
            KeySupport::Read => {
                if let Some(earlier) = self.entries.insert(key.into(), Entry { value: value.into(), origin: origin.into() })
                    && earlier.value != value
                {
                    self.note(format!("{origin} overrides `{key}` of {}", earlier.origin));
                }
            }
            KeySupport::Ignored(reason) => self.ignored_keys.entry(reason).or_default().push(key.into()),
            KeySupport::Unknown => {
                let hint = keys::nearest_key(key).map(|nearest| format!("; did you mean `{nearest}`?")).unwrap_or_default();
                let note = format!("{origin}: the unknown key `{}` is ignored{hint}", key.escape_debug());
                self.notes.get_mut().push((note, Some(key.into())));
            }
        }
    }

    /// A key's value, unless it is missing or empty.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(|entry| entry.value.as_str()).filter(|value| !value.is_empty())
    }

    pub(super) fn path(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(PathBuf::from)
    }

    /// The items of a comma-separated value.
    pub(super) fn list(&self, key: &str) -> Vec<String> {
        self.text(key).unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty()).map(String::from).collect()
    }

    /// The keys with a prefix, and their values.
    pub(super) fn with_prefix<'s>(&'s self, prefix: &'s str) -> impl Iterator<Item = (&'s str, &'s str)> {
        self.entries.iter().filter(move |(key, _)| key.starts_with(prefix)).map(|(key, entry)| (key.as_str(), entry.value.as_str()))
    }

    /// A decimal or, after `0x`, hexadecimal number.
    pub(super) fn number<N>(&self, key: &str, range: RangeInclusive<N>) -> CliResult<Option<N>>
    where
        N: TryFrom<i128> + PartialOrd + Display,
    {
        let Some(text) = self.text(key) else { return Ok(None) };
        let number = text.strip_prefix("0x").or(text.strip_prefix("0X")).map_or(text.parse(), |digits| i128::from_str_radix(digits, 16));
        let number = number.ok().and_then(|number| N::try_from(number).ok()).filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| self.unexpected(key, &format!("a number from {} to {}", range.start(), range.end())))
    }

    /// Whether a key is `true`. ZooKeeper takes most other words for `false`, which their author rarely meant.
    pub(super) fn is_enabled(&self, key: &str) -> CliResult<bool> {
        match self.text(key).map(str::to_lowercase).as_deref() {
            Some("true") => Ok(true),
            Some("false") | None => Ok(false),
            Some(_) if keys::grants_access(key) => {
                self.note_disabled(key);
                Ok(false)
            }
            Some(_) => Err(self.unexpected(key, "true or false (ZooKeeper reads any other word as false)")),
        }
    }

    /// Records that a key which would grant access has a word that leaves it off. An error would invite the edit that turns it on.
    pub(super) fn note_disabled(&self, key: &str) {
        let value = self.text(key).unwrap_or_default().escape_debug();
        self.note_key(key, &format!("`{value}` leaves it off, as in ZooKeeper, so access is still checked; remove the key"));
    }

    /// The error for a value of the wrong form.
    pub(super) fn unexpected(&self, key: &str, expectation: &str) -> Failure {
        let value = self.text(key).unwrap_or_default();
        let hint = match value {
            _ if value.contains('#') => "; a comment needs a line of its own",
            _ if value.starts_with(['"', '\'', '“']) => "; values have no quotes",
            _ if value.contains("${") || value.contains("{{") => "; variables are not expanded",
            _ => "",
        };
        self.error(key, &format!("expected {expectation}, found `{value}`{hint}"))
    }

    /// An error that names a key and its origin.
    pub(super) fn error(&self, key: &str, problem: &str) -> Failure {
        invalid(self.describe(key, problem))
    }

    /// Records a remark on a key.
    pub(super) fn note_key(&self, key: &str, remark: &str) {
        self.note(self.describe(key, remark));
    }

    pub(super) fn note(&self, note: String) {
        self.notes.borrow_mut().push((note, None));
    }

    /// The remarks so far, followed by the keys without effect.
    pub(super) fn notes(&self) -> Vec<String> {
        let is_unused = |key: &&str| !self.expanded_keys.borrow().contains(*key);
        let ignored = self.ignored_keys.iter().filter_map(|(reason, keys)| {
            let keys: Vec<_> = keys.iter().map(String::as_str).filter(is_unused).collect();
            (!keys.is_empty()).then(|| format!("without effect: {} ({reason})", keys.join(", ")))
        });
        let notes = self.notes.borrow();
        notes.iter().filter(|(_, key)| key.as_deref().iter().all(is_unused)).map(|(note, _)| note.clone()).chain(ignored).collect()
    }

    fn describe(&self, key: &str, text: &str) -> String {
        let origin = self.entries.get(key).map_or_else(|| self.file.display().to_string(), |entry| entry.origin.clone());
        format!("{origin}: {key}: {text}")
    }
}

pub(super) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ExitStatus::InvalidInput, message)
}

fn is_membership_key(key: &str) -> bool {
    ["server.", "group.", "weight."].iter().any(|prefix| key.starts_with(prefix))
}

/// Reads a properties file. Each property comes with its origin.
fn read_properties(file: &Path) -> CliResult<Vec<(Property, String)>> {
    let origin = |line: usize| format!("{}:{line}", file.display());
    let properties = properties::parse(&text_file::read_utf8_or_latin1(file)?);
    let properties = properties.map_err(|(line, problem)| invalid(format!("{}: {problem}", origin(line))))?;
    Ok(properties.into_iter().map(|property| (origin(property.line), property)).map(|(origin, property)| (property, origin)).collect())
}
