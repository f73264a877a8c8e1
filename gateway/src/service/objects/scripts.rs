//! Applies the MQSC startup scripts. All scripts are read and checked first, and then applied in the
//! configured order.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use mq_wire::QMgrName;
use mqsc::{Command as MqscCommand, LocatedCommand, Outcome, Refusal, Script, SyntaxError};
use user_input::{CappedErrors, Kind};

use super::execute;
use crate::core::{Command, CommandId, CoreHandle, Lane, ObjectCommand, ScriptPlan};
use crate::settings::{Config, QueueManager};

/// The maximum number of commands that are sent to the core at once.
const STEP_COMMANDS_MAX: usize = 256;
/// The maximum number of commands in a script, which bounds memory use when they are short.
const COMMANDS_MAX: u32 = 500_000;

/// Applies the scripts. If any of them has a syntax error, none is applied. An object that already exists
/// causes a warning; any other failure aborts startup unless `mqsc_continue` is set.
pub(crate) async fn apply(core: &CoreHandle, config: &Config) -> anyhow::Result<()> {
    let continues = config.queue_manager.mqsc_continue;
    let failures = run_all(core, read_all(&config.queue_manager)?, config, continues).await?;
    if !continues && let Some(failure) = failures.into_iter().find_map(|failures| failures.first) {
        anyhow::bail!("{failure}; the commands before it were applied");
    }
    Ok(())
}

/// Like [`apply`], but for a takeover, which a script must not prevent. Applies every command that it can, and
/// returns the problems. Fails only if the store does.
pub(in crate::service) async fn apply_at_takeover(
    core: &CoreHandle,
    config: &Config,
) -> anyhow::Result<Vec<String>> {
    const REMEDY: &str = "correct the script; the next takeover runs it again";
    let scripts = match read_all(&config.queue_manager) {
        Ok(scripts) => scripts,
        Err(error) => return Ok(vec![format!("the startup scripts were skipped: {error:#}; {REMEDY}")]),
    };
    let mut problems = Vec::new();
    for Failures { first, count } in run_all(core, scripts, config, true).await? {
        let more = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
        problems.extend(first.filter(|_| !config.queue_manager.mqsc_continue).map(|first| {
            format!(
                "a command of a startup script failed, and the others were applied: {first}{more}; {REMEDY}"
            )
        }));
    }
    Ok(problems)
}

/// Applies only the commands that define, change or delete objects, as far as they succeed.
pub(in crate::service) async fn apply_definitions(core: &CoreHandle, config: &Config) -> anyhow::Result<()> {
    use MqscCommand::{Alter, Define, Delete, End};
    let mut scripts = read_all(&config.queue_manager)?;
    for script in &mut scripts {
        script
            .commands
            .retain(|located| matches!(located.command, Ok(Define(_) | Alter(_) | Delete(_) | End)));
    }
    run_all(core, scripts, config, true).await.map(drop)
}

/// Passes each command of a startup script to `each`. A YAML wrapper, such as a ConfigMap, gets one error
/// instead of one for each of its lines.
pub(crate) fn read(
    file: &Path,
    queue_manager: QMgrName,
    mut each: impl FnMut(LocatedCommand),
) -> anyhow::Result<()> {
    let name = file.display();
    let text =
        user_input::read(file, Kind::SCRIPT).with_context(|| format!("cannot read the script {name}"))?;
    if text.lines().find_map(is_yaml_start) == Some(true) {
        let opens_block = |line: &str| line.trim_end().trim_end_matches(['-', '+']).ends_with(['|', '>']);
        let start_hint =
            text.lines().position(opens_block).map(|at| format!("; the script begins on line {}", at + 2));
        anyhow::bail!(
            "{name} is YAML, not MQSC; move the script to its own file{}",
            start_hint.unwrap_or_default()
        );
    }
    let script: Arc<str> = name.to_string().into();
    for mut located in mqsc::read_commands(script.clone(), &text, Some(&queue_manager.to_string())) {
        anyhow::ensure!(
            located.number <= COMMANDS_MAX,
            "{name} has more than {COMMANDS_MAX} commands, the limit for a script"
        );
        if let Some(kind) = located.command.as_ref().ok().and_then(execute::validate_exit_data) {
            located.command =
                Err(vec![SyntaxError { file: script.clone(), place: located.place, mistake: kind }]);
        }
        each(located);
    }
    Ok(())
}

/// Returns whether a file that starts with this line is YAML, or `None` if the line is blank or a YAML
/// comment.
pub(crate) fn is_yaml_start(line: &str) -> Option<bool> {
    let word = line.split_whitespace().next().filter(|word| !word.starts_with('#'))?;
    Some(word == "---" || (word.ends_with(':') && word.starts_with(char::is_alphabetic)))
}

/// A command of a script.
struct Step {
    line: u32,
    id: Option<CommandId>,
    command: MqscCommand,
}

/// The commands of a script that failed, apart from those that were already applied.
#[derive(Default)]
struct Failures {
    /// The location and the reason of the first failure.
    first: Option<String>,
    count: usize,
}

fn read_all(config: &QueueManager) -> anyhow::Result<Vec<Script>> {
    let (mut scripts, mut syntax_errors) = (Vec::new(), CappedErrors::default());
    for file in &config.mqsc {
        let mut commands = Vec::new();
        read(file, config.name, |located| match &located.command {
            Ok(_) => commands.push(located),
            Err(errors) => errors.iter().for_each(|error| syntax_errors.push(error)),
        })?;
        scripts.push(Script { name: file.display().to_string().into(), commands });
    }
    if syntax_errors.count() > 0 {
        return Err(syntax_errors).context("no script was applied");
    }
    Ok(scripts)
}

/// Runs the scripts, and records what they have done for the next start.
async fn run_all(
    core: &CoreHandle,
    scripts: Vec<Script>,
    config: &Config,
    continue_on_error: bool,
) -> anyhow::Result<Vec<Failures>> {
    let keeps_changes = config.gateway.keep_operator_changes;
    let mut plan = ScriptPlan::default();
    let mut scripts = Vec::from_iter(scripts.into_iter().map(|script| (script.name, steps(script.commands))));
    scripts.iter().flat_map(|(_, steps)| steps).filter_map(|step| step.id).for_each(|id| plan.add(id));
    let (mut plan, _) = core.update(move |core, _| core.plan_scripts(plan, keeps_changes)).await?;
    for (_, steps) in &mut scripts {
        steps.retain(|step| step.id.is_none_or(|id| plan.schedule(id, &step.command)));
    }
    let mut all_failures = Vec::new();
    for (name, steps) in scripts {
        let failures = run(core, &name, steps, &mut plan, continue_on_error).await?;
        let is_fatal = failures.count > 0 && !continue_on_error;
        all_failures.push(failures);
        if is_fatal {
            break;
        }
    }
    let ((), position) =
        core.update(move |core, turn| core.finish_scripts(&plan, keeps_changes, turn)).await?;
    core.wait_durable(Some(position)).await.ok().context("the journal failed")?;
    Ok(all_failures)
}

/// Returns the commands of a script up to END. `read_all` has checked that they parse.
fn steps(commands: Vec<LocatedCommand>) -> Vec<Step> {
    let steps = commands.into_iter().filter_map(|LocatedCommand { place, text, command, .. }| {
        let command = command.ok()?;
        Some(Step { line: place.line, id: CommandId::new(&command, &text), command })
    });
    steps.take_while(|step| step.command != MqscCommand::End).collect()
}

async fn run(
    core: &CoreHandle,
    name: &str,
    steps: Vec<Step>,
    plan: &mut ScriptPlan,
    continue_on_error: bool,
) -> anyhow::Result<Failures> {
    let mut failures = Failures::default();
    let (mut applied, mut warned, mut after_durable) = (0, 0, None);
    let is_fatal = if continue_on_error { |_: &Outcome| false } else { is_error };
    let mut remaining = steps.into_iter().map(|step| ((step.line, step.id), step.command)).peekable();
    while remaining.peek().is_some() {
        let (lines, outcomes) = if let Some((line, command)) =
            remaining.next_if(|(_, command)| must_run_alone(command))
        {
            (vec![line], vec![execute::apply(core, command, None).await?])
        } else {
            let batchable = std::iter::from_fn(|| remaining.next_if(|(_, command)| !must_run_alone(command)));
            let (lines, commands) = batchable.take(STEP_COMMANDS_MAX).unzip();
            let (outcomes, position) = core
                .call(Lane::Control, |responder| {
                    Command::Object(ObjectCommand::Script { commands, should_stop: is_fatal, responder })
                })
                .await?;
            // Wait for durability only once, at the end, so that a long script does not need one sync per
            // command.
            after_durable = Some(position);
            (lines, outcomes)
        };
        for ((line, id), outcome) in lines.into_iter().zip(outcomes) {
            if let Some(id) = id {
                plan.set_applied(id, !is_error(&outcome));
            }
            let location = || format!("{name}:{line}");
            let Outcome::Failed(refusal) = &outcome else {
                applied += 1;
                tracing::debug!(place = location(), "{}", mqsc::print_outcome(&outcome).trim_end());
                continue;
            };
            if is_error(&outcome) {
                failures.first.get_or_insert_with(|| format!("{}: {}: {refusal}", location(), refusal.amq()));
                failures.count += 1;
                if !continue_on_error {
                    return Ok(failures);
                }
            }
            warned += 1;
            tracing::warn!(place = location(), "{}: {refusal}", refusal.amq());
        }
    }
    if core.wait_durable(after_durable).await.is_err() {
        anyhow::bail!("{name}: the journal failed");
    }
    tracing::info!(script = %name, done = applied, warned, "script applied");
    Ok(failures)
}

/// Returns whether a command needs more than one step in the core, and so cannot be batched.
fn must_run_alone(command: &MqscCommand) -> bool {
    matches!(command, MqscCommand::Move { .. } | MqscCommand::PingChannel { .. })
}

fn is_error(outcome: &Outcome) -> bool {
    match outcome {
        // The "already exists" and "wrong state" failures are expected when a script is reapplied, because
        // the object is already in the requested state.
        Outcome::Failed(Refusal::Exists { .. } | Refusal::State { .. }) => false,
        other => matches!(other, Outcome::Failed(_)),
    }
}
