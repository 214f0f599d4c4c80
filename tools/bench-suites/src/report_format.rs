//! Formats the suites' reports as Markdown tables.

use concur_base::helpers::{format_thousands, pluralise};

use crate::comparison::{CaseResult, Comparison, MachineInfo, OPEN_LOOP_LOAD_FACTOR, Pairing, Pairings, Placement, SystemInfo};
use crate::distances::DistancesReport;
use crate::idle_leases::{IdleCost, IdleLeasesReport};
use crate::large_store::{self, LargeStoreReport};
use crate::paged_list::{ListReport, Listing};
use crate::pauses::{PauseEvent, PausesReport};
use crate::ratios::PairedMetric;
use crate::regions::{PacedLatencies, READ_LEVELS, RegionLatencies, RegionsReport};
use crate::scale::{ScaleReport, ScaleStep};
use crate::sync_trace::SyncCount;
use concur_bench::{Latency, format_micros};
use std::fmt::Write;

/// The minimum number of rounds for a publishable result.
const PUBLISHABLE_ROUNDS_MIN: usize = 5;
pub(crate) const THREE_NODES: &str = "three durable nodes";

/// Formats a comparison as Markdown, with one table per pair of systems.
pub(crate) fn format_pairings(pairings: &Pairings) -> String {
    std::iter::once(&pairings.first).chain(&pairings.others).map(format_pairing).collect::<Vec<_>>().join("\n")
}

fn format_pairing(Pairing { closed_loop: comparison, open_loop }: &Pairing) -> String {
    let (ours, theirs) = (&comparison.ours, &comparison.theirs);
    let machine = &comparison.machine;
    let mut text = String::new();
    _ = writeln!(
        text,
        "{} {} against {} {}, three durable nodes each, on the same machine as the load generator:",
        ours.name, ours.version, theirs.name, theirs.version
    );
    _ = writeln!(
        text,
        "{}, {}, Linux {}, data on {}.",
        machine.processor,
        pluralise(machine.cores, "core"),
        machine.kernel,
        machine.filesystem
    );
    _ = writeln!(
        text,
        "{}-byte values, {} keys chosen at random; {} in alternating order, {} s per case after {} s of warm-up. Each cell shows the medians of {} / {}, then the median of the paired ratios (min–max).\n",
        comparison.value_bytes,
        format_thousands(comparison.keys),
        pluralise(comparison.rounds, "round"),
        comparison.seconds,
        comparison.warm_up_seconds,
        ours.name,
        theirs.name
    );
    _ = writeln!(text, "| workload | clients | operations/s | p50 | p99 | server CPU per operation | resident per node |");
    _ = writeln!(text, "| --- | --- | --- | --- | --- | --- | --- |");
    for case in comparison.cases.iter().chain(open_loop) {
        _ = writeln!(text, "{}", format_row(case));
    }
    if !open_loop.is_empty() {
        _ = writeln!(
            text,
            "\nThe open loop offers {:.0} % of the peak throughput of the fastest etcd, or of the baseline if no etcd ran.",
            100.0 * OPEN_LOOP_LOAD_FACTOR
        );
    }
    if let Some(syncs) = &comparison.syncs {
        _ = writeln!(text, "\nDisk syncs in an extra traced run with 64 writers:\n");
        _ = writeln!(text, "| system | puts | fsync + fdatasync, three nodes | puts per sync | median sync time |");
        _ = writeln!(text, "| --- | --- | --- | --- | --- |");
        _ = writeln!(text, "{}", format_sync_row(&ours.name, &syncs.ours));
        _ = writeln!(text, "{}", format_sync_row(&theirs.name, &syncs.theirs));
    }
    append_notes(&mut text, comparison, open_loop);
    text
}

/// Formats the scaling report as Markdown.
pub(crate) fn format_scaling(scaling: &ScaleReport) -> String {
    let (ours, theirs) = (&scaling.ours, &scaling.theirs);
    let mut text = format_setup(&scaling.machine, THREE_NODES, &ours.system, Some(&theirs.system));
    _ = writeln!(
        text,
        "One run, in this order on one cluster; {}-byte values; windows of {} s at {} puts per second unless the row says otherwise. Each cell shows {} / {}.\n",
        scaling.value_bytes, scaling.seconds, scaling.rate, ours.system.name, theirs.system.name
    );
    _ = writeln!(text, "| step | duration | latency of | p50 | p99 | max | resident, largest node | on disk, largest node | errors |");
    _ = writeln!(text, "| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
    for (ours, theirs) in ours.steps.iter().zip(&theirs.steps) {
        let format_both = |format_value: &dyn Fn(&ScaleStep) -> String| format!("{} / {}", format_value(ours), format_value(theirs));
        let cells = [
            format_both(&|step| format!("{:.1} s", step.took_seconds)),
            ours.measured.clone(),
            format_both(&|step| format_micros(step.latency.p50_us)),
            format_both(&|step| format_micros(step.latency.p99_us)),
            format_both(&|step| format_micros(step.latency.max_us)),
            format_both(&|step| format!("{:.0} MiB", step.resident_mib)),
            format_both(&|step| format!("{:.0} MiB", step.disk_mib)),
            format_both(&|step| format_thousands(step.errors)),
        ];
        _ = writeln!(text, "| {} | {} |", ours.what, cells.join(" | "));
    }
    text
}

/// Formats the pauses report as Markdown.
pub(crate) fn format_pauses(pauses: &PausesReport) -> String {
    let (ours, theirs) = (&pauses.ours, pauses.theirs.as_ref());
    let mut text = format_setup(&pauses.machine, THREE_NODES, &ours.system, theirs.map(|theirs| &theirs.system));
    let cell_note = theirs.map_or(String::new(), |theirs| format!(" Each cell shows {} / {}.", ours.system.name, theirs.system.name));
    let (keys, value_bytes, rate) = (format_thousands(pauses.keys), pauses.value_bytes, format_thousands(pauses.rate as u64));
    _ = writeln!(text, "{keys} keys with {value_bytes}-byte values, overwritten at {rate} puts per second.{cell_note}\n");
    _ = writeln!(
        text,
        "| event | busy processes | duration | promoted after | put p50 | p99 | max | slowest single-block sync | max excluding disk stalls | failed |"
    );
    _ = writeln!(text, "|{}", " --- |".repeat(10));
    for (index, ours) in ours.moments.iter().enumerate() {
        let theirs = theirs.and_then(|theirs| theirs.moments.get(index));
        let format_both = |format_value: &dyn Fn(&PauseEvent) -> String| match theirs {
            Some(theirs) => format!("{} / {}", format_value(ours), format_value(theirs)),
            None => format_value(ours),
        };
        let cells = [
            format_both(&|event| format!("{}{:.1} s", if event.given_up { "over " } else { "" }, event.took_seconds)),
            ours.promoted_seconds
                .map_or(String::new(), |_| format_both(&|event| format!("{:.1} s", event.promoted_seconds.unwrap_or_default()))),
            format_both(&|event| format_micros(event.latency.p50_us)),
            format_both(&|event| format_micros(event.latency.p99_us)),
            format_both(&|event| format_micros(event.latency.max_us)),
            format_both(&|event| format_micros(event.disk_max_us)),
            format_both(&|event| format_micros(event.unstalled_max_us)),
            format_both(&|event| format_thousands(event.errors)),
        ];
        _ = writeln!(text, "| {} | {} | {} |", ours.what, ours.busy, cells.join(" | "));
    }
    text
}

/// Formats the large-store report as Markdown.
pub(crate) fn format_large_store(large: &LargeStoreReport) -> String {
    let (ours, theirs) = (&large.ours, large.theirs.as_ref());
    let mut text = format_setup(&large.machine, &pluralise(large.nodes, "durable node"), &ours.system, theirs.map(|theirs| &theirs.system));
    let cell_note = theirs.map_or(String::new(), |theirs| format!(" Each cell shows {} / {}.", ours.system.name, theirs.system.name));
    _ = writeln!(text, "One run; {}-byte values; memory and disk use of the largest node.{cell_note}\n", large.value_bytes);
    _ = writeln!(text, "| step | duration | p50 | p99 | peak resident | resident after, without mapped files | on disk | errors |");
    _ = writeln!(text, "|{}", " --- |".repeat(8));
    for (index, ours) in ours.steps.iter().enumerate() {
        let steps = [Some(ours), theirs.and_then(|theirs| theirs.steps.get(index))];
        let format_both = |format_value: fn(&large_store::Step) -> Option<String>| {
            steps.into_iter().flatten().filter_map(format_value).collect::<Vec<_>>().join(" / ")
        };
        let cells = [
            format_both(|step| Some(format!("{:.1} s", step.took_seconds))),
            format_both(|step| step.latency.map(|latency| format_micros(latency.p50_us))),
            format_both(|step| step.latency.map(|latency| format_micros(latency.p99_us))),
            format_both(|step| Some(format!("{:.0} MiB", step.peak_resident_mib))),
            format_both(|step| Some(format!("{:.0} MiB", step.anonymous_mib))),
            format_both(|step| Some(format!("{:.0} MiB", step.disk_mib))),
            format_both(|step| Some(format_thousands(step.errors))),
        ];
        _ = writeln!(text, "| {} | {} |", ours.what, cells.join(" | "));
    }
    text
}

/// Formats the cost of idle leases as Markdown.
pub(crate) fn format_idle_leases(report: &IdleLeasesReport) -> String {
    let setup = report.systems.first().map(|ours| format_setup(&report.machine, THREE_NODES, &ours.system, None));
    let mut text = setup.unwrap_or_default();
    _ = writeln!(text, "{} idle for {} s. Rates are the sums of all nodes.\n", pluralise(report.leases, "lease"), report.seconds);
    _ = writeln!(text, "| system | CPU | disk writes | resident, largest node |\n|{}", " --- |".repeat(4));
    for IdleCost { system: SystemInfo { name, version }, cpu_ms_per_second, written_kib_per_second, resident_mib } in &report.systems {
        _ = writeln!(
            text,
            "| {name} {version} | {cpu_ms_per_second:.1} ms/s | {written_kib_per_second:.1} KiB/s | {resident_mib:.0} MiB |"
        );
    }
    text
}

/// Formats the durations of paged listings as Markdown.
pub(crate) fn format_listings(report: &ListReport) -> String {
    let setup = report.listings.first().map(|ours| format_setup(&report.machine, "one durable node", &ours.system, None));
    let mut text = setup.unwrap_or_default();
    let (page, listings) = (pluralise(report.page_keys, "key"), pluralise(report.rounds, "listing"));
    _ = writeln!(text, "Pages of {page} with {}-byte values; the median of {listings}.\n", report.value_bytes);
    _ = writeln!(text, "| system | keys | duration | server CPU per key |\n|{}", " --- |".repeat(4));
    for Listing { system: SystemInfo { name, version }, keys, seconds, cpu_us_per_key } in &report.listings {
        _ = writeln!(
            text,
            "| {name} {version} | {} | {} | {cpu_us_per_key:.2} µs |",
            format_thousands(*keys),
            format_micros(seconds * 1e6)
        );
    }
    text
}

/// Formats the latency of each read level in each region as Markdown.
pub(crate) fn format_regions(report: &RegionsReport) -> String {
    let mut tables = vec![format_region_table(&report.machine, &report.system, &report.regions)];
    tables.extend(report.others.iter().map(|other| format_region_table(&report.machine, &other.system, &other.regions)));
    tables.push(format_paced_reads(report));
    tables.join("\n")
}

/// Formats the steady strong reads of all systems as one table, with a column for each region.
fn format_paced_reads(report: &RegionsReport) -> String {
    type Cell = fn(&PacedLatencies) -> f64;
    let rows: [(&str, Cell); 3] = [
        ("strong read without writes, p99", |paced| paced.quiet_read.p99_us),
        ("strong read at 1 write/s, mean", |paced| paced.read.mean_us),
        ("put at 1 write/s, p50", |paced| paced.put.p50_us),
    ];
    let others = report.others.iter().map(|other| (&other.system, &other.regions));
    let systems: Vec<_> = std::iter::once((&report.system, &report.regions)).chain(others).collect();
    let names: Vec<&str> = report.regions.iter().map(|region| region.name).collect();

    let mut text = format!("| 100 reads/s in each region | system | {} |\n", names.join(" | "));
    _ = writeln!(text, "|{}", " --- |".repeat(2 + names.len()));
    for (operation, cell) in rows {
        for (system, regions) in &systems {
            let lease_ms = regions.first().and_then(|region| region.paced.local_reads_ms);
            let setting = lease_ms.map(|lease_ms| format!(", local reads of {lease_ms} ms")).unwrap_or_default();
            let cells: Vec<String> = regions.iter().map(|region| format_micros(cell(&region.paced))).collect();
            _ = writeln!(text, "| {operation} | {}{setting} | {} |", system.name, cells.join(" | "));
        }
    }
    text
}

fn format_region_table(machine: &MachineInfo, system: &SystemInfo, regions: &[RegionLatencies]) -> String {
    let (processor, cores, kernel, filesystem) =
        (&machine.processor, pluralise(machine.cores, "core"), &machine.kernel, &machine.filesystem);
    let nodes = regions.iter().map(|region| region.nodes).sum::<usize>();
    let mut text = format!(
        "{} {}, {nodes} durable nodes on one machine, with injected delays that emulate their regions: {processor}, {cores}, Linux {kernel}, data on \
         {filesystem}. Each cell shows p50 / p99.\n\n",
        system.name, system.version
    );
    let names: Vec<&str> = regions.iter().map(|region| region.name).collect();
    _ = writeln!(
        text,
        "| clients in | nodes | round trip to {} | put | {} | nearest quorum | lone put | lone strong |",
        names.join(", "),
        READ_LEVELS.join(" | ")
    );
    _ = writeln!(text, "|{}", " --- |".repeat(7 + READ_LEVELS.len()));
    for region in regions {
        let percentiles = |latency: &Latency| format!("{} / {}", format_micros(latency.p50_us), format_micros(latency.p99_us));
        let round_trips: Vec<String> = region.apart_ms.iter().map(|ms| format!("{ms} ms")).collect();
        let reads: Vec<String> = READ_LEVELS.iter().map(|level| region.reads.get(level).map_or("-".into(), percentiles)).collect();
        _ = writeln!(
            text,
            "| {} | {} | {} | {} | {} | {} ms | {} | {} |",
            region.name,
            region.nodes,
            round_trips.join(", "),
            percentiles(&region.put),
            reads.join(" | "),
            region.floor_ms,
            percentiles(&region.lone_put),
            percentiles(&region.lone_read)
        );
    }
    text
}

/// Formats a row for each cluster, with its latencies as multiples of the floor.
pub(crate) fn format_distances(report: &DistancesReport) -> String {
    // The rows name the strategies.
    let ours = report.cases.first().map(|case| SystemInfo { name: "Concur".into(), version: case.system.version.clone() });
    let setup = ours.map(|ours| format_setup(&report.machine, "durable nodes behind relays", &ours, None));
    let mut text = setup.unwrap_or_default();
    _ = writeln!(text, "The leader and one follower each get {} operations per second, of which half are puts.", report.rate);
    _ = writeln!(text, "Each cell has the median and the p99, as multiples of the floor, which is one round trip.\n");
    _ = writeln!(text, "| voters | floor | system | leader's put | leader's read | follower's put | follower's read | failures |");
    _ = writeln!(text, "|{}", " --- |".repeat(8));

    for case in &report.cases {
        let SystemInfo { name, version } = &case.system;
        let floor_us = case.round_trip_ms * 1e3;
        _ = write!(text, "| {} | {} ms | {name} {version} |", case.voters, case.round_trip_ms);
        for latency in [case.leader.put, case.leader.read, case.follower.put, case.follower.read] {
            _ = write!(text, " {:.2} / {:.2} |", latency.p50_us / floor_us, latency.p99_us / floor_us);
        }

        let note = if case.has_leader_changed { ", and the leader changed" } else { "" };
        _ = writeln!(text, " {}{note} |", case.leader.failures + case.follower.failures);
    }
    text
}

/// Describes the benchmarked systems and the machine.
pub(crate) fn format_setup(machine: &MachineInfo, nodes: &str, ours: &SystemInfo, theirs: Option<&SystemInfo>) -> String {
    let baseline_suffix = theirs.map_or(String::new(), |theirs| format!(" against {} {}", theirs.name, theirs.version));
    let (processor, cores, kernel, filesystem) =
        (&machine.processor, pluralise(machine.cores, "core"), &machine.kernel, &machine.filesystem);
    let each_suffix = if theirs.is_some() { " each" } else { "" };
    format!(
        "{} {}{baseline_suffix}, {nodes}{each_suffix}, on the same machine as the load generator: {processor}, {cores}, Linux {kernel}, data on {filesystem}.\n",
        ours.name, ours.version
    )
}

fn append_notes(text: &mut String, comparison: &Comparison, open_loop: &[CaseResult]) {
    if comparison.rounds < PUBLISHABLE_ROUNDS_MIN {
        _ = writeln!(text, "\nFewer than {PUBLISHABLE_ROUNDS_MIN} rounds: treat these figures as a rough estimate.");
    }
    for case in comparison.cases.iter().chain(open_loop).filter(|case| case.errors.ours + case.errors.theirs > 0) {
        let (name, clients) = (case.case.workload.name(), case.case.clients);
        _ = writeln!(text, "\nErrors at {name}, {clients} clients: {} and {}.", case.errors.ours, case.errors.theirs);
    }
    if let Some(syncs) = &comparison.syncs {
        for (system, count) in [(&comparison.ours, &syncs.ours), (&comparison.theirs, &syncs.theirs)] {
            if count.syncs == 0 {
                _ = writeln!(
                    text,
                    "\n**{} acknowledged {} puts without a single disk sync: it was not durable.**",
                    system.name, count.puts
                );
            }
        }
    }
}

fn format_row(result: &CaseResult) -> String {
    let placement_suffix = match result.case.placement {
        Placement::Spread => "",
        Placement::Leader => " at the leader",
        Placement::Follower => " at a follower",
    };
    let cells = [
        format_cell(&result.throughput, |per_s| format_thousands(per_s.round() as u64)),
        format_cell(&result.p50_us, format_micros),
        format_cell(&result.p99_us, format_micros),
        format_cell(&result.server_cpu_us_per_op, |us| format!("{us:.1} µs")),
        format_cell(&result.resident_mib, |mib| format!("{mib:.0} MiB")),
    ];
    let clients = match result.ours.first().and_then(|report| report.rate) {
        Some(rate) => format!("open loop, {}/s", format_thousands(rate as u64)),
        None => format!("{}{placement_suffix}", result.case.clients),
    };
    format!("| {} | {clients} | {} |", result.case.workload.name(), cells.join(" | "))
}

fn format_cell(paired: &Option<PairedMetric>, format_value: impl Fn(f64) -> String) -> String {
    let Some(paired) = paired else { return "not measured".into() };
    let (ours, theirs) = (format_value(paired.ours), format_value(paired.theirs));
    format!("{ours} / {theirs} · **{:.2}×** ({:.2}–{:.2})", paired.ratio, paired.ratio_min, paired.ratio_max)
}

fn format_sync_row(name: &str, count: &SyncCount) -> String {
    let (puts, syncs) = (format_thousands(count.puts), format_thousands(count.syncs));
    format!("| {name} | {puts} | {syncs} | {:.1} | {} |", count.puts_per_sync, format_micros(count.sync_p50_us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ratios::pair_metric;

    #[test]
    fn cell_shows_both_medians_and_the_ratio_range() {
        let metric = pair_metric([(Some(300.0), Some(600.0)), (Some(240.0), Some(600.0)), (Some(330.0), Some(600.0))]);
        assert_eq!(format_cell(&metric, format_micros), "300 µs / 600 µs · **0.50×** (0.40–0.55)");
        assert_eq!(format_cell(&None, format_micros), "not measured");
    }
}
