//! Damages one or both copies of each file, and checks that the damage is reported and that no wrong value is read.

use super::sample::{Checked, Directory, OWNER, Values, check_recovery, file, load_all, open, value};
use crate::crash::Coverage;
use crate::disk::SimDisk;
use dunlin_host::data_dir::state_files::table::{self, FileSpec, Kind, Loss, state_files};
use dunlin_host::data_dir::state_files::{Owner, Scope, StateError, replace_files};
use dunlin_model::base::{NodeId, Random};

#[derive(Debug)]
enum Fault {
    /// Flips a bit of the byte at an offset.
    Flip(usize, u8),
    Replace(Vec<u8>),
    /// Puts back the previous generation.
    Revert(Vec<u8>),
    Delete,
    Unreadable,
}

/// Flips bits in each file, and truncates, deletes, reverts and swaps it. Returns the number
/// of damaged directories, or the first violation.
pub fn damage(seed: u64, coverage: Coverage) -> Result<u64, String> {
    damage_all(&mut Random::from_seed(seed), coverage).map_err(|what| format!("seed {seed}: {what}"))
}

fn damage_all(random: &mut Random, coverage: Coverage) -> Checked<u64> {
    let other_node = written(Owner { node: NodeId(9), ..OWNER }, 3)?;
    let earlier = written(OWNER, 1)?;
    let directory = written(OWNER, 2)?;
    let plain = || table::FILES.iter().filter(|spec| spec.kind == Kind::Plain);
    for spec in plain() {
        replace_files(directory.disk(), &[(spec.name, b"plain")])?;
    }
    directory.record_plain_files()?;
    let values = load_all(&directory)?;
    let mut count = 0;
    for spec in plain() {
        check_reported(&damaged(directory.disk(), &spec.names(), &Fault::Delete)?, spec)?;
        count += 1;
    }
    for (spec, next) in state_files().zip(state_files().skip(1).chain(state_files())) {
        let contents = |directory: &Directory, spec: &FileSpec| {
            directory.disk().contents(spec.name).expect("all files were saved")
        };
        let mut faults = faults_of(&contents(&directory, spec), random, coverage);
        let without_trailer = value(spec, 9).to_string().into_bytes();
        faults.extend([contents(&other_node, spec), contents(&directory, next), without_trailer].map(Fault::Replace));
        if spec.kind == Kind::Mutable {
            faults.push(Fault::Revert(contents(&earlier, spec)));
        }
        for fault in faults {
            check_fault(directory.disk(), spec, &fault, &values)
                .map_err(|what| format!("{}, {fault:?}: {what}", spec.name))?;
            count += 3;
        }
    }
    Ok(count)
}

/// Returns a directory in which each file was saved `rounds` times.
fn written(owner: Owner, rounds: u8) -> Result<Directory, StateError> {
    let directory = open(SimDisk::default())?;
    directory.initialize(owner)?;
    for number in 1..=rounds {
        for spec in state_files() {
            file(spec).save(&directory, &value(spec, number))?;
        }
    }
    Ok(directory)
}

fn faults_of(bytes: &[u8], random: &mut Random, coverage: Coverage) -> Vec<Fault> {
    let mut faults = vec![Fault::Delete, Fault::Unreadable];
    for length in [0, bytes.len() - 1] {
        faults.push(Fault::Replace(bytes.split_at(length).0.to_vec()));
    }
    for at in (random.below(coverage.every as u64) as usize..bytes.len()).step_by(coverage.every) {
        let one = random.below(8) as u8;
        let bits = if random.below(coverage.all_bits_every) == 0 { 0..8 } else { one..one + 1 };
        faults.extend(bits.map(|bit| Fault::Flip(at, bit)));
    }
    faults
}

fn check_fault(disk: &SimDisk, spec: &'static FileSpec, fault: &Fault, values: &Values) -> Checked {
    for name in spec.copies() {
        let directory = damaged(disk, &[name], fault)?;
        check_reported(&directory, spec)?;
        check_recovery(&directory, &[values])?;
    }
    let directory = damaged(disk, &spec.copies(), fault)?;
    if !matches!((spec.kind, fault), (Kind::Removable, Fault::Delete)) {
        check_reported(&directory, spec)?;
    }
    let mut remaining = values.clone();
    match (spec.loss, fault) {
        (Loss::Reset | Loss::FatalUntilDeleted, Fault::Revert(_)) => remaining.insert(spec.name, value(spec, 1)),
        (Loss::Reset, _) | (Loss::FatalUntilDeleted, Fault::Delete) => remaining.remove(spec.name),
        (_, Fault::Delete) if spec.kind == Kind::Removable => remaining.remove(spec.name),
        _ => {
            directory.repair()?;
            return match file(spec).load(&open(directory.disk().snapshot())?) {
                Err(StateError::Lost(_)) => Ok(()),
                other => Err(format!("both copies are damaged, but the result is {other:?}").into()),
            };
        }
    };
    check_recovery(&directory, &[&remaining])
}

fn damaged(disk: &SimDisk, names: &[String], fault: &Fault) -> Result<Directory, StateError> {
    let disk = disk.snapshot();
    for name in names {
        match fault {
            Fault::Flip(at, bit) => assert!(disk.flip_bit(name, *at, *bit)),
            Fault::Replace(bytes) | Fault::Revert(bytes) => replace_files(&disk, &[(name, bytes)])?,
            Fault::Delete => disk.lose_file(name),
            Fault::Unreadable => disk.make_unreadable(name, 0),
        }
    }
    open(disk)
}

fn check_reported(directory: &Directory, spec: &FileSpec) -> Checked {
    match directory.check(Scope::All)?.as_slice() {
        [damage] if damage.spec == spec => Ok(()),
        found => Err(format!("expected a report of {}, but found {found:?}", spec.name).into()),
    }
}
