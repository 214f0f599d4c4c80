//! `concur bench`: runs a benchmark, and draws the chart of `concur bench flood`.

use crate::terminal::exit::{CliResult, ExitStatus, Failure, from_exit_code};
use crate::terminal::flag_sources::FlagSources;
use clap::Args;
use concur_bench::{BenchArgs, FloodPhase, FloodReport, PhaseResult, SystemFlood};
use concur_viz::{FaultTimeline, Line, Palette, Picture, Span, Unit};

const TARGET_VARIABLES: [&str; 4] = ["CONCUR_ENDPOINTS", "CONCUR_CLIENT_PROFILE", "CONCUR_NAMESPACE", "CONCUR_KEYSPACE"];

#[derive(Debug, Args)]
pub(crate) struct BenchCommand {
    #[command(flatten)]
    sources: FlagSources,
    #[command(flatten)]
    args: BenchArgs,
}

impl BenchCommand {
    pub(crate) fn run(self) -> CliResult {
        let Self { sources, args } = self;
        let has_endpoints =
            sources.is_from_command_line("endpoints") || sources.is_from_environment("endpoints") || args.load.client_profile.is_some();
        // The suites start their own clusters.
        let needs_endpoints = !has_endpoints && args.command.is_none();
        // These often name a production cluster, which must not get this load by accident. Nor must another one, at the default address.
        let is_set = |variable: &&str| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
        if needs_endpoints && let Some(variable) = TARGET_VARIABLES.into_iter().find(is_set) {
            let message = format!("{variable} is set, but `bench` does not read it; name the servers with --endpoints or --client-profile");
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        from_exit_code(concur_bench::run_with_chart(args, Some(|report| concur_viz::svg(&GoodputChart(report)))))
    }
}

/// The goodput of each system over time, with the flood shaded.
struct GoodputChart<'a>(&'a FloodReport);

impl Picture for GoodputChart<'_> {
    fn question(&self) -> String {
        "How many writes succeed in time when the load rises 5-fold, then 50-fold?".into()
    }

    fn answer(&self) -> String {
        let limit = self.0.limit.map(|limit| format!("Each member is limited to {limit}."));
        self.0.systems().filter_map(describe_flood).chain(limit).collect::<Vec<_>>().join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.0.systems().map(|system| system.system.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let line = |system: &SystemFlood| Line::new(&system.system.name, system.goodput_timeline.iter().copied());
        let span = |flood: &PhaseResult| Span {
            name: "the load is 50 times the plan".into(),
            from_s: flood.start_seconds,
            to_s: flood.start_seconds + flood.seconds,
        };
        FaultTimeline { lines: self.0.systems().map(line).collect(), spans: flood_phase(&self.0.ours).map(span).into_iter().collect() }
            .draw(width, palette)
    }
}

fn flood_phase(system: &SystemFlood) -> Option<&PhaseResult> {
    system.phases.iter().find(|result| result.phase == FloodPhase::Flood)
}

fn describe_flood(system: &SystemFlood) -> Option<String> {
    let flood = flood_phase(system)?;
    let recovery = match system.recovery_seconds {
        Some(seconds) => format!("has normal latency {seconds:.1} s after the flood"),
        None => format!("has not recovered {:.0} s after the flood", system.phases.last()?.seconds),
    };
    Some(format!(
        "Offered {}, {} delivers {} of its capacity of {}, and {recovery}.",
        Unit::PerSecond.text(flood.offered_rate),
        system.system.name,
        Unit::Share.text(flood.goodput / system.capacity),
        Unit::PerSecond.text(system.capacity),
    ))
}
