//! Files as people, Windows and spreadsheets save them: each form gives the result of the clean file, or a message that names the
//! cause and the line. The two tables here are the forms that are tried.

use std::io::Write;
use std::process::Stdio;

/// What a form of a file is to lead to.
enum Then {
    /// The result of the clean file.
    Same,
    /// A refusal that says this.
    Says(&'static str),
}
use Then::{Same, Says};

/// Runs the program with a file on its standard input: what it printed, and what it said.
fn run(arguments: &[&str], file: &[u8]) -> (bool, String, String) {
    let mut command = crate::concur();
    let mut child = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    child.stdin.take().expect("a pipe").write_all(file).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.success(), text(&output.stdout), text(&output.stderr))
}

fn check(arguments: &[&str], clean: &str, forms: Vec<(&str, Vec<u8>, Then)>) {
    let (success, expected, errors) = run(arguments, clean.as_bytes());
    assert!(success, "{errors}");
    let mut wrong = Vec::new();
    for (form, file, then) in forms {
        let (success, printed, errors) = run(arguments, &file);
        let holds = match then {
            Same => success && printed == expected,
            Says(part) => !success && (printed.contains(part) || errors.contains(part)),
        };
        if !holds {
            wrong.push(format!("{form}: {printed}{errors}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn utf16(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    mark.then_some('\u{feff}').into_iter().chain(text.chars()).collect::<String>().encode_utf16().flat_map(bytes).collect()
}

/// The forms of any text.
fn encodings(clean: &str) -> Vec<(&'static str, Vec<u8>, Then)> {
    vec![
        ("UTF-8 with a mark", format!("\u{feff}{clean}").into_bytes(), Same),
        ("UTF-16 of Windows", utf16(clean, true, u16::to_le_bytes), Same),
        ("UTF-16, big end first", utf16(clean, true, u16::to_be_bytes), Same),
        ("UTF-16 without a mark", utf16(clean, false, u16::to_le_bytes), Same),
        ("UTF-16 without a mark, big end first", utf16(clean, false, u16::to_be_bytes), Same),
        ("lines of Windows", clean.replace('\n', "\r\n").into_bytes(), Same),
        ("lines of old Macs", clean.replace('\n', "\r").into_bytes(), Same),
        ("no end of the last line", clean.trim_end().into(), Same),
        ("a Markdown fence", format!("```\n{clean}```\n").into_bytes(), Same),
        ("Latin-1", [b"# Z\xfcrich\n", clean.as_bytes()].concat(), Says("line 1 is not UTF-8 behind `# Z`")),
        ("a workbook", b"PK\x03\x04\x14\0".to_vec(), Says("a workbook")),
        ("too large a file", vec![b'#'; (1 << 20) + 1], Says("larger than 1 MiB")),
    ]
}

const TABLE: &str = "site,eu,us,asia\neu,0,90.5,230\nus,90.5,0,150\nasia,230,150,0\n";

#[test]
fn topology_files_are_read_as_people_save_them() {
    let with = |from: &str, to: &str| {
        assert!(TABLE.contains(from), "{from}");
        TABLE.replace(from, to).into_bytes()
    };
    let lines = |change: &dyn Fn(&str) -> String| TABLE.lines().map(|line| change(line) + "\n").collect::<String>().into_bytes();
    let german = TABLE.replace(',', ";").replace('.', ",");
    let forms = vec![
        ("semicolons and decimal commas", german.clone().into_bytes(), Same),
        ("tabs", with(",", "\t"), Same),
        ("tabs and decimal commas", german.replace(';', "\t").into_bytes(), Same),
        ("quotes", lines(&|line| format!("\"{}\"", line.replace(',', "\",\""))), Same),
        ("decimal commas in quotes", with("90.5", "\"90,5\""), Same),
        ("trailing commas", lines(&|line| format!("{line},,")), Same),
        ("spaces around cells", with(",", " , "), Same),
        ("empty rows", with("\n", "\n\n,,,\n"), Same),
        ("a title above", format!("Round trips,,,\n,,,\n{TABLE}").into_bytes(), Same),
        ("groups above the heading", format!("Place,Values,,\n{TABLE}").into_bytes(), Same),
        ("a remark that a spreadsheet padded", format!("# ms,,,\n{TABLE}").into_bytes(), Same),
        ("Excel's line of the separator", format!("sep=;\n{german}").into_bytes(), Same),
        ("capitals", with("\neu,", "\nEU,"), Same),
        ("rows in another order", b"site,eu,us,asia\nasia,230,150,0\nus,90.5,0,150\neu,0,90.5,230\n".to_vec(), Same),
        ("names in the last column", b"eu,us,asia,site\n0,90.5,230,eu\n90.5,0,150,us\n230,150,0,asia\n".to_vec(), Same),
        ("a column of remarks", lines(&|line| format!("{line},{}", if line.starts_with("site") { "remarks" } else { "good" })), Same),
        ("units", with("90.5", "90.5 ms"), Same),
        ("seconds", with("90.5", "0.0905 s"), Same),
        ("nothing on the diagonal", with(",0", ",").into_iter().collect(), Same),
        ("zeros at the end", with("90.5", "90.500"), Same),
        ("no names in rows", b"site,eu,us,asia\n,0,90.5,230\n,90.5,0,150\n,230,150,0\n".to_vec(), Same),
        ("a thousand, or one", german.replace("150", "1,234").replace("90,5", "90").into_bytes(), Says("`1,234` may mean 1.234 or 1234")),
        ("a row twice", with("asia,230,150,0", "us,230,150,0"), Says("line 4: `us` has a row already")),
        ("a row too few", with("asia,230,150,0\n", ""), Says("`asia` is in the heading and has no row")),
        ("a row of totals", format!("{TABLE}Total,320,240,380\n").into_bytes(), Says("line 5: `Total` is not in the heading")),
        ("a misspelt row", with("\neu,", "\nue,"), Says("line 2: `ue` is not in the heading")),
        ("an empty cell", with("90.5", ""), Says("line 2: the round trip from `eu` to `us` is missing")),
        ("a word", with("90.5", "n/a"), Says("line 2: `n/a` is not a number")),
        ("a negative number", with("90.5", "-90.5"), Says("line 2: the round trip `-90.5` is out of range")),
        ("infinity", with("90.5", "inf"), Says("line 2: the round trip to `us` is inf")),
        ("no names at all", b"eu,us,asia\n0,90.5,230\n90.5,0,150\n230,150,0\n".to_vec(), Says("line 2: `0` is not in the heading")),
        ("an empty file", Vec::new(), Says("it is empty")),
    ];
    let arguments = ["check", "--latency", "--strategy", "raft", "-o", "json", "--topology", "-"];
    check(&arguments, TABLE, encodings(TABLE).into_iter().chain(forms).collect());
}

#[test]
fn system_files_are_read_as_people_save_them() {
    let clean = include_str!("../golden/three_regions.toml");
    let with = |from: &str, to: &str| {
        assert!(clean.contains(from), "{from}");
        clean.replace(from, to).into_bytes()
    };
    let forms = vec![
        ("a scheme before addresses", with("\"127.0.0.1:", "\"http://127.0.0.1:"), Same),
        ("a strategy in capitals", with("[system]", "[system]\ndecision_making = \"RAFT\""), Same),
        ("a value with a hyphen too few", with("[system]", "[system]\nexecution = \"On Commit\""), Same),
        ("units in capitals, without a space", with("80 ms", "80MS"), Same),
        ("seconds with a decimal comma", with("80 ms", "0,08 s"), Same),
        ("several units", with("\"2 s\"", "\"1s 1000ms\""), Same),
        ("a key by the flag's name", with("[system]", "[system]\nstrategy = \"raft\""), Says("did you mean `decision_making`?")),
        ("a special space", with("quorum_size = 3", "quorum_size =\u{a0}3"), Says("this is a special space (U+00A0)")),
        ("typographic quotation marks", with("\"eu\"\n", "“eu”\n"), Says("this is a typographic quotation mark (U+201C)")),
        ("a number in quotation marks", with("quorum_size = 3", "quorum_size = \"3\""), Says("without quotation marks")),
        ("a region in capitals", with("region = \"eu\"", "region = \"EU\""), Says("did you mean `eu`?")),
        ("a bare number for a duration", with("\"80 ms\"", "80"), Says("80 is not a duration with a unit")),
        ("a comma that may group thousands", with("80 ms", "1,500 ms"), Says("is not a duration with a unit")),
    ];
    check(&["validate", "-o", "json", "-"], clean, encodings(clean).into_iter().chain(forms).collect());
}
