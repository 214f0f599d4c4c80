//! Edits a configuration file so that it describes another system, and keeps its comments, order and layout.
//!
//! Both systems are written in the canonical form of [`System::to_toml`], and only the keys that differ between the two are changed in
//! the user's file. So this module needs no list of keys, and a value that stays keeps its spelling, such as `"2 GiB"`.

use concur::{System, ValidationError};
use toml_edit::{ArrayOfTables, Decor, DocumentMut, Item, RawString, Table, TableLike, Value};

/// Why a configuration file cannot be edited.
#[derive(Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum EditError {
    /// The file has errors.
    #[error("the file is invalid\n{}", .0.message())]
    InvalidFile(ValidationError),
    /// The edited file would have errors. Their lines are those of the edited file.
    #[error("the edited file would be invalid\n{}", .0.message())]
    InvalidResult(ValidationError),
    /// The file lists members, and the cluster has none of them.
    #[error("the file describes another cluster, because none of its members is a node of this one; start from `concur config export`")]
    OtherCluster,
    /// The edited file would not describe the intended system.
    #[error("the file's layout cannot hold the change; edit it by hand, or start from `concur config export`")]
    UnsupportedLayout,
}

concur_base::debug_as_display!(EditError);

/// Returns `text` with the changes that make it describe `goal`. The goal may add tables to an array, but not remove or reorder them.
pub(crate) fn edit_file(text: &str, goal: &System) -> Result<String, EditError> {
    let present = System::from_toml(text).map_err(EditError::InvalidFile)?;
    if present == *goal {
        return Ok(text.to_owned());
    }

    let parse = |text: &str| text.parse::<DocumentMut>().map_err(|_| EditError::UnsupportedLayout);
    let mut document = parse(text)?;
    let old = parse(&present.to_toml())?;
    let new = parse(&goal.to_toml())?;
    edit_table(document.as_item_mut(), old.as_table(), new.as_table());

    // The canonical form omits the number of members, but a file may state it.
    if goal.quorum_size != present.quorum_size
        && let Some(size) = document.get_mut("system").and_then(Item::as_table_like_mut).and_then(|table| table.get_mut("quorum_size"))
    {
        replace_value(size, Value::from(goal.quorum_size as i64));
    }

    let mut edited = document.to_string();
    if text.contains("\r\n") {
        edited = edited.replace("\r\n", "\n").replace('\n', "\r\n");
    }

    let result = System::from_toml(&edited).map_err(EditError::InvalidResult)?;
    if result.to_toml() != goal.to_toml() {
        return Err(EditError::UnsupportedLayout);
    }
    Ok(edited)
}

/// Applies the differences between two canonical tables to the user's table.
fn edit_table(target: &mut Item, old: &Table, new: &Table) {
    let empty_table = Table::new();
    let removed_keys = old.iter().filter(|(key, _)| !new.contains_key(key));

    for (key, _) in new.iter().chain(removed_keys) {
        let old_item = old.get(key);
        let new_item = new.get(key);
        if old_item.map(canonical_text) == new_item.map(canonical_text) {
            continue;
        }

        match (old_item, new_item) {
            (_, Some(Item::Value(value))) => set_value(target, key, value),
            (Some(Item::Value(_)), None) => remove_value(target, key),
            (_, Some(Item::ArrayOfTables(new_tables))) => edit_array(target, key, old_item.and_then(Item::as_array_of_tables), new_tables),
            _ => {
                let old_table = old_item.and_then(Item::as_table).unwrap_or(&empty_table);
                let new_table = new_item.and_then(Item::as_table).unwrap_or(&empty_table);
                let Some(child) = child_table(target, key, new_table.is_implicit()) else { continue };
                if key == "quorums" {
                    replace_quorums(child, new_table);
                } else {
                    edit_table(child, old_table, new_table);
                }
            }
        }
    }
}

/// Quorum keys depend on each other: `by` excludes the sizes, and an omitted size is derived. So all of them are written.
fn replace_quorums(target: &mut Item, new: &Table) {
    let stated_keys: Vec<String> = target.as_table_like().into_iter().flat_map(TableLike::iter).map(|(key, _)| key.to_owned()).collect();

    for (key, item) in new {
        if let Some(value) = item.as_value() {
            set_value(target, key, value);
        }
    }
    for key in stated_keys.iter().filter(|key| !new.contains_key(key)) {
        remove_value(target, key);
    }
}

/// Edits the tables of an array, such as `[[namespace]]`, and appends the new ones. The user's array may be inline.
fn edit_array(target: &mut Item, key: &str, old: Option<&ArrayOfTables>, new: &ArrayOfTables) {
    let is_inline = target.is_inline_table();
    let Some(parent) = target.as_table_like_mut() else { return };
    let empty_array = if is_inline { toml_edit::value(toml_edit::Array::new()) } else { toml_edit::array() };
    let array = parent.entry(key).or_insert(empty_array);

    for (index, new_table) in new.iter().enumerate() {
        match old.and_then(|old| old.get(index)) {
            Some(old_table) => {
                if let Some(element) = array.get_mut(index) {
                    edit_table(element, old_table, new_table);
                }
            }
            None => append_table(array, new_table),
        }
    }
}

fn append_table(array: &mut Item, canonical: &Table) {
    // A copy would keep its position in the canonical document, so the table is built anew.
    let mut item = toml_edit::table();
    edit_table(&mut item, &Table::new(), canonical);
    let Item::Table(table) = item else { return };

    if let Some(tables) = array.as_array_of_tables_mut() {
        tables.push(table);
    } else if let Some(values) = array.as_array_mut() {
        values.push(table.into_inline_table());
    }
}

/// The table under a key. It is created if the user's file lacks it.
fn child_table<'a>(target: &'a mut Item, key: &str, is_implicit: bool) -> Option<&'a mut Item> {
    let mut table = Table::new();
    table.set_implicit(is_implicit);
    let empty_child = if target.is_inline_table() { toml_edit::value(table.into_inline_table()) } else { Item::Table(table) };
    Some(target.as_table_like_mut()?.entry(key).or_insert(empty_child))
}

fn set_value(target: &mut Item, key: &str, value: &Value) {
    let mut value = value.clone();
    value.decor_mut().clear();

    if let Some(item) = target.as_table_like_mut().and_then(|table| table.get_mut(key)) {
        replace_value(item, value);
    } else if let Some(table) = target.as_inline_table_mut() {
        // The space before the closing brace belongs to the last value.
        if let Some((_, last)) = table.iter_mut().last().filter(|(_, last)| raw_text(last.decor().suffix()) == " ") {
            last.decor_mut().set_suffix("");
        }
        table.insert(key, value);
    } else if let Some(table) = target.as_table_mut() {
        table.insert(key, Item::Value(value));
    }
}

/// Replaces a value, and keeps the spaces and the comment around it. The elements that stay in a list keep their comments too.
fn replace_value(item: &mut Item, mut value: Value) {
    let Some(old_value) = item.as_value() else { return };
    *value.decor_mut() = old_value.decor().clone();

    if let (Some(old_list), Some(list)) = (old_value.as_array(), value.as_array_mut()) {
        copy_list_layout(old_list, list);
    }
    *item = Item::Value(value);
}

/// Gives a list the layout of one that has an element on each line. Comments stay in their lines.
fn copy_list_layout(old: &toml_edit::Array, new: &mut toml_edit::Array) {
    let prefixes: Vec<&str> = old.iter().map(|element| raw_text(element.decor().prefix())).collect();
    let Some((_, indent)) = prefixes.last().and_then(|prefix| prefix.rsplit_once('\n')) else { return };
    let plain_prefix = format!("\n{indent}");

    for (index, element) in new.iter_mut().enumerate() {
        *element.decor_mut() = Decor::new(prefixes.get(index).copied().unwrap_or(&plain_prefix), "");
    }

    let surplus_comments = prefixes.iter().skip(new.len()).filter(|prefix| prefix.contains('#')).map(|prefix| prefix.trim_end());
    let last_suffix = old.iter().last().map_or("", |element| raw_text(element.decor().suffix()));
    let trailing: String = surplus_comments.chain([last_suffix, raw_text(Some(old.trailing()))]).collect();
    new.set_trailing(trailing);
    new.set_trailing_comma(true);
}

/// Removes a key. Its comments stay in its place, as lines after the preceding key or the table's header.
fn remove_value(target: &mut Item, key: &str) {
    if let Some(table) = target.as_table_mut().filter(|table| !table.is_dotted()) {
        let comments = comment_lines(table, key);
        let earlier_keys = table.iter().take_while(|(other, _)| *other != key).filter(|(_, item)| item.is_value());
        let previous_key = earlier_keys.last().map(|(other, _)| other.to_owned());

        match previous_key.and_then(|previous| table.get_mut(&previous)?.as_value_mut()) {
            Some(previous_value) => append_suffix(previous_value.decor_mut(), &comments),
            None => append_suffix(table.decor_mut(), &comments),
        }
    }

    if let Some(table) = target.as_table_like_mut() {
        table.remove(key);
    }
}

/// The comments above a key and behind its value, each after a line break.
fn comment_lines(table: &Table, key: &str) -> String {
    let Some((key, Item::Value(value))) = table.get_key_value(key) else { return String::new() };
    let lines = raw_text(key.leaf_decor().prefix()).lines().chain([raw_text(value.decor().suffix()).trim_start_matches([' ', '\t'])]);

    let mut comments = String::new();
    for line in lines.filter(|line| line.contains('#')) {
        comments.push('\n');
        comments.push_str(line.trim_start_matches('\n'));
    }
    comments
}

fn append_suffix(decor: &mut Decor, text: &str) {
    let suffix = raw_text(decor.suffix()).to_owned() + text;
    decor.set_suffix(suffix);
}

fn raw_text(raw: Option<&RawString>) -> &str {
    raw.and_then(RawString::as_str).unwrap_or_default()
}

/// A canonical item with all of its children, for comparisons.
fn canonical_text(item: &Item) -> String {
    let value = item.clone().into_value();
    value.map(|value| value.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur::{Member, Namespace, Quorums};

    fn edit(text: &str, change: impl FnOnce(&mut System)) -> String {
        let mut goal = System::from_toml(text).unwrap();
        change(&mut goal);

        let edited = edit_file(text, &goal).unwrap();
        assert_eq!(edit_file(&edited, &goal).unwrap(), edited, "a second edit changes nothing");
        edited
    }

    fn set_lead(system: &mut System) {
        system.namespaces[0].lead = vec!["n2".into(), "n1".into()];
    }

    #[test]
    fn changed_value_keeps_its_comments_and_other_values_keep_their_spelling() {
        let text =
            "# Top\n[limits]\nquota_bytes = '1 GiB'\n\n[[namespace]]\nname = 'a'\n# Above\nlead   = 'n1'  # Behind\nshare = 1\n# End\n";
        let expected = text.replace("'n1'", r#"["n2", "n1"]"#);

        assert_eq!(edit(text, set_lead), expected);
        assert_eq!(edit(&text.replace('\n', "\r\n"), set_lead), expected.replace('\n', "\r\n"));
    }

    #[test]
    fn list_with_one_element_per_line_keeps_that_layout() {
        let text = "[[namespace]]\nname = 'a'\nlead = [\n  # Best\n  'n1', # Why\n]\n";
        assert_eq!(edit(text, set_lead), "[[namespace]]\nname = 'a'\nlead = [\n  # Best\n  \"n2\",\n  \"n1\", # Why\n]\n");
    }

    #[test]
    fn inline_and_dotted_tables_keep_their_form() {
        let edited = edit("system.share = 2\nnamespace = [{ name = 'a' }]\n", |system| {
            set_lead(system);
            system.lead = vec!["n3".into()];
            system.namespaces[0].quorums = Some(Quorums::Majority);
            system.namespaces.push(Namespace::new("b"));
        });

        let namespaces = r#"[{ name = 'a', lead = ["n2", "n1"], quorums = { by = "majority" } }, { name = "b" }]"#;
        assert_eq!(edited, format!("system.share = 2\nsystem.lead = [\"n3\"]\nnamespace = {namespaces}\n"));
    }

    #[test]
    fn quorum_sizes_replace_a_stated_majority_and_keep_its_comments() {
        let text = "[system]\nquorum_size = 4\n[quorums]\n# Above\nby = 'majority' # Behind\n";
        let edited = edit(text, |system| system.quorums = Quorums::Counts { prepare: 3, accept: 2, fast: 4 });
        assert!(edited.contains("[quorums]\n# Above\n# Behind\nprepare = 3\naccept = 2\n"), "{edited}");
    }

    #[test]
    fn new_tables_join_their_array_and_their_own_namespace() {
        let member = "[[members]]\nname = 'n1'\npeer = '127.0.0.1:2380'\nclient = '127.0.0.1:2379'\n";
        let text = format!("[system]\nquorum_size = 1\n{member}[[namespace]]\nname = 'a'\n[[namespace]]\nname = 'b'\n[limits]\n");
        let edited = edit(&text, |system| {
            system.members.push(Member::new("n2", "127.0.0.1:2382", "127.0.0.1:2381"));
            system.quorum_size = 2;
            system.namespaces[0].quorums = Some(Quorums::Majority);
        });

        let headers: Vec<&str> = edited.lines().filter(|line| line.starts_with('[')).collect();
        assert_eq!(
            headers,
            ["[system]", "[[members]]", "[[members]]", "[[namespace]]", "[namespace.quorums]", "[[namespace]]", "[limits]"]
        );
    }

    #[test]
    fn invalid_result_is_refused() {
        let goal = System { lead: vec!["nobody".into()], ..System::default() };
        assert!(matches!(edit_file("[system]\n", &goal), Err(EditError::InvalidResult(_))));
    }
}
