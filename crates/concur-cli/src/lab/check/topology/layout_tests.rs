//! Tables of round trips as people and spreadsheets lay them out. Each must equal the clean table, or get an error that names the cause.

use super::{SITES_MAX, parse_table, parse_topology};
use Expectation::{Error, SameTable};

const TABLE: &str = "site,eu,us,asia\neu,0,90.5,230\nus,90.5,0,150\nasia,230,150,0\n";

enum Expectation {
    SameTable,
    /// An error that contains this text.
    Error(&'static str),
}

#[test]
fn table_layouts_are_accepted_or_explained() {
    let replace = |from: &str, to: &str| {
        assert!(TABLE.contains(from), "{from}");
        TABLE.replace(from, to)
    };
    let map_lines = |change: &dyn Fn(&str) -> String| TABLE.lines().map(|line| change(line) + "\n").collect::<String>();
    let semicolon_table = TABLE.replace(',', ";").replace('.', ",");
    let variants = [
        ("semicolons and decimal commas", semicolon_table.clone(), SameTable),
        ("tabs", replace(",", "\t"), SameTable),
        ("tabs and decimal commas", semicolon_table.replace(';', "\t"), SameTable),
        ("quotes", map_lines(&|line| format!("\"{}\"", line.replace(',', "\",\""))), SameTable),
        ("decimal commas in quotes", replace("90.5", "\"90,5\""), SameTable),
        ("trailing commas", map_lines(&|line| format!("{line},,")), SameTable),
        ("spaces around cells", replace(",", " , "), SameTable),
        ("empty rows", replace("\n", "\n\n,,,\n"), SameTable),
        ("a title above", format!("Round trips,,,\n,,,\n{TABLE}"), SameTable),
        ("column groups above the header", format!("Place,Values,,\n{TABLE}"), SameTable),
        ("a comment padded by a spreadsheet", format!("# ms,,,\n{TABLE}"), SameTable),
        ("Excel's separator hint", format!("sep=;\n{semicolon_table}"), SameTable),
        ("capitals", replace("\neu,", "\nEU,"), SameTable),
        ("rows in another order", "site,eu,us,asia\nasia,230,150,0\nus,90.5,0,150\neu,0,90.5,230\n".into(), SameTable),
        ("names in the last column", "eu,us,asia,site\n0,90.5,230,eu\n90.5,0,150,us\n230,150,0,asia\n".into(), SameTable),
        (
            "a column of comments",
            map_lines(&|line| format!("{line},{}", if line.starts_with("site") { "remarks" } else { "good" })),
            SameTable,
        ),
        ("an upper triangle", "site,eu,us,asia\neu,0,90.5,230\nus,,0,150\nasia,,,0\n".into(), SameTable),
        ("a lower triangle with short rows", "site,eu,us,asia\neu,-\nus,90.5\nasia,230,150\n".into(), SameTable),
        ("a triangle without a diagonal", "site,us,asia\neu,90.5,230\nus,,150\n".into(), SameTable),
        ("pairs", "from,to,rtt\neu,us,90.5\neu,asia,230\nasia,us,150\n".into(), SameTable),
        ("pairs in seconds", "from,to,rtt (s)\neu,us,0.0905\neu,asia,0.23\nasia,us,150 ms\n".into(), SameTable),
        ("pairs without a header", "eu,us,90.5\neu,asia,230\nus,asia,150\n".into(), SameTable),
        ("repeated pairs", "RTT (ms),Source,Destination\n90.5,eu,us\n900,EU,us\n230,eu,asia\n150,us,asia\n".into(), SameTable),
        ("units", replace("90.5", "90.5 ms"), SameTable),
        ("seconds", replace("90.5", "0.0905 s"), SameTable),
        ("an empty diagonal", replace(",0", ","), SameTable),
        ("trailing zeros", replace("90.5", "90.500"), SameTable),
        ("no names in rows", "site,eu,us,asia\n,0,90.5,230\n,90.5,0,150\n,230,150,0\n".into(), SameTable),
        (
            "an ambiguous thousands separator",
            semicolon_table.replace("150", "1,234").replace("90,5", "90"),
            Error("`1,234` may mean 1.234 or 1234"),
        ),
        ("a duplicate row", replace("asia,230,150,0", "us,230,150,0"), Error("line 4: `us` has a row already")),
        ("a row that the others imply", replace("asia,230,150,0\n", ""), SameTable),
        ("a row of totals", format!("{TABLE}Total,320,240,380\n"), SameTable),
        ("a pivot table", ",eu,us,asia,All\neu,0,90.5,230,9\nus,,0,150,9\nasia,,,0,9\nAll,9,9,9,9\n".into(), SameTable),
        ("pairs with totals", "from,to,rtt\neu,us,90.5\neu,asia,230\neu Total,,320\nus,asia,150\n".into(), SameTable),
        ("a row of units", "site,us,asia\nunit,[s],[s]\neu,0.0905,0.23\nus,,0.15\n".into(), SameTable),
        ("a row of mixed units", replace("asia\n", "asia\n,s,ms,ms\n"), Error("several units")),
        ("a unit in the corner", "RTT(Seconds),us,asia\neu,0.0905,0.23\nus,,0.15\n".into(), SameTable),
        ("a title that names a site", format!("Sites in us\n{TABLE}"), SameTable),
        ("unrelated columns", "from,to,min_rtt,timeout_ms,unit\neu,us,90.5,9,3\neu,asia,230,9,3\nus,asia,150,9,3\n".into(), SameTable),
        ("jitter first", "from,to,jitter_ms,rtt_ms\neu,us,2,90.5\neu,asia,2,230\nus,asia,2,150\n".into(), SameTable),
        ("units in brackets", "from,to,rtt,unit\neu,us,0.0905,[s]\neu,asia,230,[ms]\nus,asia,0.15,[s]\n".into(), SameTable),
        ("a longer corner", "Delay by region (s),us,asia\neu,0.0905,0.23\nus,,0.15\n".into(), SameTable),
        ("a title with a numbered site", format!("Latency in us-2\n{TABLE}"), SameTable),
        ("percentiles", "from,to,p99_ms,p50_ms\neu,us,999,90.5\neu,asia,999,230\nus,asia,999,150\n".into(), SameTable),
        ("one-way delays", "from,to,one_way_ms\neu,us,45\n".into(), Error("double its values")),
        ("pairs with unknown headings", "a,b,metric,value\neu,us,rtt,45\n".into(), Error("needs the headings")),
        ("a column of units", "from,to,rtt,unit\neu,us,90500,us\neu,asia,0.23,s\nus,asia,150,ms\n".into(), SameTable),
        ("ping's statistics", "from,to,rtt_min,rtt_avg\n,,ms,ms\neu,us,1,90.5\neu,asia,1,230\nus,asia,1,150\n".into(), SameTable),
        ("a site that looks like a unit", "site,eu,us,asia\nus,-\neu,,90.5,230\nasia,,150\n".into(), SameTable),
        ("a misspelt row", replace("\neu,0", "\nue,"), Error("between `ue` and `eu` is missing")),
        ("an empty cell", replace("90.5", ""), Error("between `eu` and `us` is missing")),
        ("a negative number", replace("90.5", "-90.5"), Error("line 2: the round trip `-90.5` is out of range")),
        ("infinity", replace("90.5", "inf"), Error("line 2: the round trip `inf` is out of range")),
        ("no names at all", "eu,us,asia\n0,90.5,230\n90.5,0,150\n230,150,0\n".into(), Error("line 2: `0` is not in the header row")),
    ];

    let parse = |text: &str| parse_table(text, SITES_MAX, true).map(|topology| (topology.sites, topology.rtt));
    for (variant, text, expectation) in variants {
        let result = parse(&text);
        match expectation {
            SameTable => assert_eq!(result, Ok(parse(TABLE).unwrap()), "{variant}"),
            Error(message) => assert!(result.as_ref().is_err_and(|error| error.contains(message)), "{variant}: {result:?}"),
        }
    }
}

/// The round trip in ms between two sites of a table that the lab reads.
fn round_trip_ms(text: &str, sites: [&str; 2]) -> u128 {
    let topology = parse_topology(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let [a, b] = sites.map(|site| topology.sites.iter().position(|other| other == site).unwrap_or_else(|| panic!("{topology:?}\n{text}")));
    topology.rtt[a][b].as_millis()
}

#[test]
fn providers_layouts_give_the_measured_pairs() {
    let cases = [
        // The rows and the columns have no site in common.
        ("Source,Japan East,Korea Central\nEast US,160,185\nUK South,,240\n", ["Korea Central", "UK South"], 240),
        ("Latencies\nsite,hq,lab\ndepot,3 ms,N/A\nshop,5 ms,7 ms\n", ["lab", "shop"], 7),
        ("Latencies\nsite,hq,lab\ndepot,3 ms,N/A\nshop,5 ms,7 ms\n", ["lab", "depot"], 0),
        // Names and codes, in either order.
        (
            ",,Dublin site,Paris site\nName,Code,eu-west-1,eu-west-3\nDublin site,eu-west-1,2,18\nParis site,eu-west-3,18,2",
            ["eu-west-1", "eu-west-3"],
            18,
        ),
        ("Code,eu-west-1,eu-west-3\n,Dublin site,Paris site\neu-west-1,2,18\neu-west-3,18,2", ["eu-west-1", "eu-west-3"], 18),
        // Groups on both axes, and a label for each axis.
        (",,Europe,Europe,Asia\n,,dub,par,nrt\nEurope,dub,,18,200\n,par,18,,215\nAsia,nrt,200,215,", ["par", "nrt"], 215),
        ("Source,Destination (ms),\n,dub,par\nEurope,,\ndub,,18\npar,18,", ["dub", "par"], 18),
        // Blocks with their own columns.
        ("Source,dub,par\ndub,,18\nnrt,200,215\nSource,nrt,kix\ndub,200,207\nnrt,,8", ["kix", "nrt"], 8),
        ("from,to,rtt\ndub,par,18\ndub,nrt,\n", ["dub", "nrt"], 0),
    ];
    for (text, sites, expected_ms) in cases {
        assert_eq!(round_trip_ms(text, sites), expected_ms, "{text}");
    }
}

#[test]
fn table_of_many_sites_is_read_whole() {
    let row = |from: usize| format!("dc{from},{}\n", Vec::from_iter((0..80).map(|to| (from + to).to_string())).join(","));
    let header = String::from_iter((0..80).map(|site| format!(",dc{site}")));
    let text = format!("site{header}\n{}", String::from_iter((10..70).map(row)));
    assert_eq!(round_trip_ms(&text, ["dc79", "dc69"]), 148);
}
