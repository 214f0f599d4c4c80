//! Input files as editors, Windows and spreadsheets save them. Each variant must give the same output as the clean file, or an error that
//! names the cause and the line.

use std::io::Write;
use std::process::Stdio;

/// The expected result for a variant of a file.
enum Expectation {
    /// The same output as for the clean file.
    SameOutput,
    /// An error that contains this text.
    Error(&'static str),
}
use Expectation::{Error, SameOutput};

/// Runs `concur` with `file` on standard input. Returns whether it succeeded, its standard output and its standard error.
fn run(arguments: &[&str], file: &[u8]) -> (bool, String, String) {
    let mut command = crate::concur();
    let mut child =
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("concur starts");
    child.stdin.take().expect("stdin is piped").write_all(file).expect("concur reads stdin");
    let output = child.wait_with_output().expect("concur exits");
    let text = |output_bytes: &[u8]| String::from_utf8_lossy(output_bytes).into_owned();
    (output.status.success(), text(&output.stdout), text(&output.stderr))
}

fn check_variants(arguments: &[&str], clean_file: &str, variants: Vec<(&str, Vec<u8>, Expectation)>) {
    let (has_succeeded, expected, stderr) = run(arguments, clean_file.as_bytes());
    assert!(has_succeeded, "{stderr}");
    let mut failures = Vec::new();
    for (variant, file, expectation) in variants {
        let (has_succeeded, stdout, stderr) = run(arguments, &file);
        let has_passed = match expectation {
            SameOutput => has_succeeded && stdout == expected,
            Error(expected_message) => !has_succeeded && (stdout.contains(expected_message) || stderr.contains(expected_message)),
        };
        if !has_passed {
            failures.push(format!("{variant}: {stdout}{stderr}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn utf16(text: &str, with_bom: bool, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    with_bom.then_some('\u{feff}').into_iter().chain(text.chars()).collect::<String>().encode_utf16().flat_map(to_bytes).collect()
}

/// Returns the variants that apply to any text file.
fn encoding_variants(clean_file: &str) -> Vec<(&'static str, Vec<u8>, Expectation)> {
    vec![
        ("UTF-8 with a BOM", format!("\u{feff}{clean_file}").into_bytes(), SameOutput),
        ("UTF-16 of Windows", utf16(clean_file, true, u16::to_le_bytes), SameOutput),
        ("UTF-16BE", utf16(clean_file, true, u16::to_be_bytes), SameOutput),
        ("UTF-16LE without a BOM", utf16(clean_file, false, u16::to_le_bytes), Error("UTF-16 without a byte-order mark")),
        ("UTF-16BE without a BOM", utf16(clean_file, false, u16::to_be_bytes), Error("UTF-16 without a byte-order mark")),
        ("CRLF line endings", clean_file.replace('\n', "\r\n").into_bytes(), SameOutput),
        ("no final newline", clean_file.trim_end().into(), SameOutput),
        ("Latin-1", [b"# Z\xfcrich\n", clean_file.as_bytes()].concat(), Error("line 1 is not UTF-8")),
        ("a workbook", b"PK\x03\x04\x14\0".to_vec(), Error("a binary file")),
        ("an oversized file", vec![b'#'; (1 << 20) + 1], Error("larger than 1 MiB")),
    ]
}

const TABLE: &str = "site,eu,us,asia\neu,0,90.5,230\nus,90.5,0,150\nasia,230,150,0\n";

#[test]
fn topology_file_variants_are_accepted_or_explained() {
    // Each accepted variant runs a simulation, so the parser's own tests cover the layouts of a table.
    let variants = [
        ("a word", TABLE.replace("90.5", "slow").into_bytes(), Error("line 2: `slow` is not a number")),
        ("a missing pair", b"from,to,rtt\neu,us,90.5\neu,asia,230\n".to_vec(), Error("between `us` and `asia` is missing")),
        ("CR line endings", TABLE.replace('\n', "\r").into_bytes(), SameOutput),
        ("a Markdown fence", format!("```\n{TABLE}```\n").into_bytes(), SameOutput),
        ("an empty file", Vec::new(), Error("it is empty")),
    ];
    let arguments = ["check", "--latency", "--strategy", "raft", "-o", "json", "--topology", "-"];
    check_variants(&arguments, TABLE, encoding_variants(TABLE).into_iter().chain(variants).collect());

    let accented = TABLE.replace("asia", "São Tomé");
    let decomposed = accented.replace("\nSão Tomé", "\nSa\u{303}o\u{a0}Ｔome\u{301}\u{200b}");
    check_variants(&arguments, &accented, vec![("two Unicode forms", decomposed.into_bytes(), SameOutput)]);
}

#[test]
fn system_file_variants_are_accepted_or_explained() {
    let clean_file = include_str!("../golden/three_regions.toml");
    let replace = |from: &str, to: &str| {
        assert!(clean_file.contains(from), "{from}");
        clean_file.replace(from, to).into_bytes()
    };
    let variants = vec![
        ("a scheme before addresses", replace("\"127.0.0.1:", "\"http://127.0.0.1:"), SameOutput),
        ("a strategy in capitals", replace("[system]", "[system]\ndecision_making = \"RAFT\""), SameOutput),
        ("a value with a space for its hyphen", replace("[system]", "[system]\nexecution = \"On Commit\""), SameOutput),
        ("units in capitals, without a space", replace("80 ms", "80MS"), SameOutput),
        ("seconds with a decimal comma", replace("80 ms", "0,08 s"), SameOutput),
        ("days", replace("\"2 s\"", "\"0d 2s\""), SameOutput),
        ("several units", replace("\"2 s\"", "\"1s 1000ms\""), SameOutput),
        ("a key named after its flag", replace("[system]", "[system]\nstrategy = \"raft\""), Error("did you mean `decision_making`?")),
        ("CR line endings", replace("\n", "\r"), Error("carriage return must be followed by newline")),
        ("a Markdown fence", format!("```\n{clean_file}```\n").into_bytes(), Error("perhaps from a Markdown fence")),
        ("a special space", replace("quorum_size = 3", "quorum_size =\u{a0}3"), Error("this is a special space (U+00A0)")),
        ("typographic quotation marks", replace("\"eu\"\n", "“eu”\n"), Error("this is a typographic quotation mark (U+201C)")),
        ("a number in quotation marks", replace("quorum_size = 3", "quorum_size = \"3\""), Error("without quotation marks")),
        ("a region in capitals", replace("region = \"eu\"", "region = \"EU\""), Error("did you mean `eu`?")),
        ("a bare number for a duration", replace("\"80 ms\"", "80"), Error("80 is not a duration with a unit")),
        ("a comma that may group thousands", replace("80 ms", "1,500 ms"), Error("is not a duration with a unit")),
    ];
    check_variants(
        &["config", "validate", "-o", "json", "-"],
        clean_file,
        encoding_variants(clean_file).into_iter().chain(variants).collect(),
    );
}
