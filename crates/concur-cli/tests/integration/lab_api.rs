//! `concur lab-api` keeps the interface of `tests/released/lab_api.txt`. The Python package's tests check its values.

use concur_testkit::golden;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

/// The exit code, and the fields of every line of the reply.
fn describe_reply(request: &str) -> BTreeSet<String> {
    let mut process = crate::concur().arg("lab-api").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    process.stdin.take().unwrap().write_all(request.as_bytes()).unwrap();
    let output = process.wait_with_output().unwrap();
    let mut fields = BTreeSet::from([format!("exit {}", output.status.code().unwrap())]);
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        describe_value("", &serde_json::from_str(line).unwrap(), &mut fields);
    }
    fields
}

fn describe_value(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    if let (Some(columns), Some(rows)) = (value["columns"].as_array(), value["rows"].as_array()) {
        assert!(rows.iter().all(|row| row.as_array().unwrap().len() == columns.len()), "{path} has a row of another width");
        let names: Vec<&str> = columns.iter().filter_map(Value::as_str).collect();
        fields.insert(format!("{path} table {}", names.join(" ")));
        return;
    }
    let kind = match value {
        Value::Object(object) => return object.iter().for_each(|(key, value)| describe_value(&format!("{path}.{key}"), value, fields)),
        Value::Array(items) => {
            items.iter().for_each(|item| describe_value(&format!("{path}[]"), item, fields));
            " array"
        }
        Value::String(_) => " string",
        Value::Number(_) => " number",
        Value::Bool(_) => " boolean",
        Value::Null => "",
    };
    fields.insert(format!("{path}{kind}"));
}

#[test]
fn golden_replies_keep_every_released_field() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/lab_api.txt");
    let mut blocks = Vec::new();
    for block in std::fs::read_to_string(&path).unwrap().split("\n\n") {
        let request = block.lines().next().unwrap();
        let fields = describe_reply(request);
        for released in block.lines().skip(1) {
            // A table may gain columns at its end.
            let is_kept = fields.iter().any(|field| format!("{field} ").starts_with(&format!("{released} ")));
            assert!(is_kept, "the reply to {request} has lost `{released}`: {fields:#?}");
        }
        blocks.push(format!("{request}\n{}\n", Vec::from_iter(fields).join("\n")));
    }
    golden::assert_all([golden::check(&path, &blocks.join("\n"))]);
}
