//! Turns the arguments of `ci`, `full`, `release` and `status` into jobs for the runner.

use crate::UsageError;
use crate::builds::BUILDS;
use crate::check::{Check, Options};
use crate::full::PARTS;
use crate::gate::STEPS;
use crate::runner::Job;
use std::time::{Duration, SystemTime};

/// Every check, in the order in which they should start.
pub(crate) fn all_checks() -> impl Iterator<Item = &'static Check> {
    BUILDS.iter().chain(STEPS).chain(PARTS)
}

pub(crate) fn find_check(name: &str) -> Option<&'static Check> {
    all_checks().find(|check| check.name == name)
}

/// The jobs that the arguments name. Without a name, they are all checks of `tables`.
///
/// A step of the gate is called `ci/NAME`, because some parts have the same names. The prefix is optional where `tables` has no such part.
pub(crate) fn parse(arguments: &[&str], tables: &[&'static [Check]]) -> Result<Vec<Job>, UsageError> {
    parse_jobs(arguments, &Vec::from_iter(tables.iter().copied().flatten())).map_err(UsageError)
}

fn parse_jobs(arguments: &[&str], default_checks: &[&'static Check]) -> Result<Vec<Job>, String> {
    let mut options = Options::default();
    let mut selected = Vec::new();
    let mut arguments = arguments.iter();
    while let Some(&argument) = arguments.next() {
        match argument {
            "--quick" => options.is_quick = true,
            "--debug" => options.is_debug = true,
            "--resume" => options.progress.resume = true,
            "--budget" => {
                let minutes: u16 = arguments.next().and_then(|text| text.parse().ok()).ok_or("--budget needs a number of minutes")?;
                options.progress.deadline = Some(SystemTime::now() + Duration::from_secs(60 * u64::from(minutes)));
            }
            "--only" => options.filter = Some((*arguments.next().ok_or("--only needs a value")?).to_owned()),
            _ if argument.starts_with("--only=") => options.filter = Some(argument["--only=".len()..].to_owned()),
            _ => selected.push(parse_check(argument, default_checks)?),
        }
    }
    if selected.is_empty() {
        selected = default_checks.iter().map(|&check| (check, None)).collect();
    }

    // If both parts run, the filter is a defect's name.
    let filtered_part = ["defects", "overload"].into_iter().find(|name| selected.iter().any(|(check, _)| check.name == *name));
    if options.filter.is_some() && filtered_part.is_none() {
        return Err("--only applies only to the parts `defects` and `overload`".into());
    }

    let mut jobs: Vec<Job> = Vec::new();
    for (check, count) in selected {
        if jobs.iter().any(|job| job.check.name == check.name) {
            return Err(format!("`{}` is named twice", check.name));
        }
        let default_count = check.count.map_or(0, |count| if options.is_quick { count.quick } else { count.default });
        let filter = options.filter.clone().filter(|_| filtered_part == Some(check.name));
        jobs.push(Job { check, options: Options { count: count.unwrap_or(default_count), filter, ..options.clone() } });
    }
    Ok(jobs)
}

fn parse_check(argument: &str, checks: &[&'static Check]) -> Result<(&'static Check, Option<u64>), String> {
    let (name, count) = argument.split_once('=').map_or((argument, None), |(name, count)| (name, Some(count)));
    let find = |name: &str| checks.iter().copied().chain(BUILDS).find(|check| check.name == name);
    let check = find(name).or_else(|| find(&format!("ci/{name}"))).ok_or_else(|| format!("this command has no check or flag `{name}`"))?;
    match count.map(str::parse::<u64>) {
        None => Ok((check, None)),
        Some(_) if check.count.is_none() => Err(format!("`{name}` takes no count")),
        Some(Ok(count)) if count > 0 => Ok((check, Some(count))),
        Some(_) => Err(format!("`{argument}`: the count must be a positive integer")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(arguments: &[&str], tables: &[&'static [Check]]) -> Vec<(&'static str, u64)> {
        parse(arguments, tables).unwrap().into_iter().map(|job| (job.check.name, job.options.count)).collect()
    }

    #[test]
    fn explicit_count_overrides_quick() {
        assert_eq!(counts(&["sweep=7", "power", "--quick"], &[PARTS]), [("sweep", 7), ("power", 2)]);
        assert_eq!(counts(&["power"], &[PARTS]), [("power", 5)]);
        assert_eq!(counts(&[], &[PARTS]).len(), PARTS.len());
    }

    #[test]
    fn step_needs_its_prefix_only_beside_a_part_of_the_same_name() {
        assert_eq!(counts(&["sdk"], &[STEPS]), [("ci/sdk", 0)]);
        assert_eq!(counts(&["sdk", "ci/sdk", "clippy"], &[STEPS, PARTS]), [("sdk", 100), ("ci/sdk", 0), ("ci/clippy", 0)]);
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in ["swep", "sweep=0", "sweep=many", "targets=3", "targets targets", "--budget soon", "sweep --only=x", "defects --only"] {
            assert!(parse(&Vec::from_iter(line.split(' ')), &[PARTS]).is_err(), "{line}");
        }
    }

    #[test]
    fn checks_declare_inputs_and_need_only_earlier_builds() {
        for (position, check) in all_checks().enumerate() {
            assert_eq!(check.is_build(), position < BUILDS.len(), "{}", check.name);
            for name in check.needs {
                assert!(BUILDS.iter().take(position).any(|build| build.name == *name), "{} needs {name}", check.name);
            }
        }
    }
}
