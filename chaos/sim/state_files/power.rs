//! Cuts the power at every disk call that changes a state file, and repeats each save on a disk that is almost full.

use super::sample::{Checked, Directory, OWNER, Values, check_recovery, file, load_all, open, value};
use crate::disk::SimDisk;
use dunlin_host::data_dir::state_files::StateError;
use dunlin_host::data_dir::state_files::table::{self, FileSpec, Kind, state_files};
use dunlin_model::base::Random;
use std::collections::BTreeSet;

/// The number of random outcomes of the unsynced changes at each call.
const CRASHES_PER_CALL: usize = 12;

/// The increment of the free space, which is less than the size of one copy.
const SPACE_STEP_BYTES: usize = 150;

#[derive(Debug, Clone, Copy)]
enum Step {
    Initialize,
    Save(&'static FileSpec, u8),
    Remove(&'static FileSpec),
    /// Deletes the second copy, and repairs the directory.
    Repair(&'static FileSpec),
}

/// Interrupts every `every`th step of a workload. Returns the number of distinct crash states, or the first violation.
pub fn interrupt(seed: u64, every: usize) -> Result<u64, String> {
    let mut random = Random::from_seed(seed);
    let mut states = 0;
    let directory = open(SimDisk::default()).map_err(|error| error.to_string())?;
    let mut before = Values::new();
    for (number, step) in script().into_iter().enumerate() {
        let after = step.apply(before.clone());
        if number.is_multiple_of(every) {
            states += check_step(directory.disk(), step, [&before, &after], &mut random)
                .map_err(|what| format!("{step:?} (seed {seed}): {what}"))?;
        }
        step.run(&directory).map_err(|error| error.to_string())?;
        before = after;
    }
    Ok(states)
}

fn script() -> Vec<Step> {
    let mut steps = vec![Step::Initialize];
    for spec in state_files() {
        steps.extend([Step::Save(spec, 1), Step::Save(spec, 2), Step::Repair(spec)]);
        if spec.kind == Kind::Removable {
            steps.extend([Step::Remove(spec), Step::Save(spec, 3)]);
        }
    }
    steps
}

impl Step {
    fn run(self, directory: &Directory) -> Result<(), StateError> {
        match self {
            Step::Initialize => directory.initialize(OWNER),
            Step::Save(spec, number) => file(spec).save(directory, &value(spec, number)),
            Step::Remove(spec) => file(spec).remove(directory),
            Step::Repair(spec) => {
                let [_, second] = spec.copies();
                directory.disk().lose_file(&second);
                directory.repair()
            }
        }
    }

    fn apply(self, mut values: Values) -> Values {
        match self {
            Step::Initialize => values.insert(table::NODE.name, value(&table::NODE, 0)),
            Step::Save(spec, number) => values.insert(spec.name, value(spec, number)),
            Step::Remove(spec) => values.remove(spec.name),
            Step::Repair(_) => None,
        };
        values
    }
}

fn check_step(disk: &SimDisk, step: Step, [before, after]: [&Values; 2], random: &mut Random) -> Checked<u64> {
    let started = || open(disk.snapshot()).and_then(|directory| directory.repair().map(|()| directory));
    let mut seen = BTreeSet::new();
    for calls in 0.. {
        let directory = started()?;
        directory.disk().cut_power_after(calls);
        let result = step.run(&directory);
        let allowed = if result.is_ok() { vec![after] } else { vec![before, after] };
        for _ in 0..CRASHES_PER_CALL {
            let crashed = directory.disk().snapshot();
            crashed.crash(random);
            if seen.insert((crashed.digest(), result.is_ok())) {
                check_recovery(&open(crashed)?, &allowed).map_err(|what| format!("after {calls} calls: {what}"))?;
            }
        }
        if !directory.disk().is_powered_off() {
            result?;
            break;
        }
    }
    for free in (0..).step_by(SPACE_STEP_BYTES) {
        let directory = started()?;
        directory.disk().set_capacity(directory.disk().used() + free);
        let is_done = step.run(&directory).is_ok();
        let expected = if is_done { after } else { before };
        if load_all(&open(directory.disk().snapshot())?)? != *expected {
            return Err(format!("with {free} free bytes, the values do not match the result").into());
        }
        if is_done {
            break;
        }
    }
    Ok(seen.len() as u64)
}
