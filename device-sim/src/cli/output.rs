//! Prints and saves the results of `fleet`, `run` and `merge`, and chooses the exit status.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;

use super::stderr::note;
use crate::fleet::{Results, Threshold};

/// The exit status of a run that was exact but missed a threshold.
const THRESHOLD_FAILED: u8 = 3;

#[derive(Debug, Args)]
#[command(next_help_heading = "Results")]
pub(super) struct OutputArgs {
    /// Exit with status 3 unless this holds, such as 'down.once_online.p99 < 500ms'; can be repeated
    #[arg(long, value_name = "CONDITION")]
    pub(super) threshold: Vec<Threshold>,
    /// Write the report to this file as a self-contained web page
    #[arg(long, value_name = "FILE.html")]
    html: Option<PathBuf>,
    /// Write the report to this file as JSON
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Write charts of rates, latency, backlog and connections over time to this file
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
    /// Print the report as JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl OutputArgs {
    /// Checks the output paths up front, so that a typo neither wastes a run nor overwrites one of `inputs`.
    pub(super) fn check(&self, inputs: &[PathBuf]) -> anyhow::Result<()> {
        for output in [&self.report, &self.html, &self.chart].into_iter().flatten() {
            let has_folder =
                output.parent().is_some_and(|folder| folder.as_os_str().is_empty() || folder.is_dir());
            anyhow::ensure!(
                has_folder && !output.is_dir(),
                "cannot write {}; name a file in a directory that exists",
                output.display()
            );
            let Ok(output) = output.canonicalize() else { continue };
            let is_input = inputs.iter().flat_map(|path| path.canonicalize()).any(|input| input == output);
            anyhow::ensure!(
                !is_input,
                "{} is an input of this command; name another output file",
                output.display()
            );
        }
        Ok(())
    }

    pub(super) fn publish(&self, results: &Results) -> anyhow::Result<ExitCode> {
        let json = serde_json::to_string_pretty(results)? + "\n";
        let write = |file: &Option<PathBuf>, render: &dyn Fn() -> anyhow::Result<String>| match file {
            Some(file) => {
                std::fs::write(file, render()?).with_context(|| format!("cannot write {}", file.display()))
            }
            None => Ok(()),
        };
        let text = if self.json { json.clone() } else { format!("{results}\n") };
        // Each output is tried, even if another fails.
        let outcomes = [
            write(&self.report, &|| Ok(json.clone())),
            write(&self.html, &|| results.html()),
            write(&self.chart, &|| results.chart()),
            std::io::stdout().write_all(text.as_bytes()).context("cannot print the report"),
        ];
        outcomes.into_iter().collect::<anyhow::Result<()>>()?;
        Ok(match results {
            Results { passed: true, .. } => ExitCode::SUCCESS,
            Results { exact: true, .. } => {
                note!("device-sim: a threshold was not met");
                ExitCode::from(THRESHOLD_FAILED)
            }
            Results { gave_up: Some(reason), seed, .. } => {
                note!("device-sim: the run did not finish (seed={seed}): {reason}");
                ExitCode::FAILURE
            }
            Results { seed, .. } => {
                note!("device-sim: delivery was not exactly once and in order; seed={seed}");
                ExitCode::FAILURE
            }
        })
    }
}
