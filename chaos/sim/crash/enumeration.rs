//! Enumerates crash states: cuts the power at every disk call of a random script, and tries many outcomes for the
//! unsynced changes.

use super::history::{History, Interruption};
use super::model::{Model, assert_same};
use super::script::{self, Cut};
use super::states::StateCounts;
use super::{CompactionStatus, StoreHarness};
use crate::SimDisk;
use crate::disk::{CrashOutcome, Operation};
use dunlin_model::base::Random;
use dunlin_store::{KeyFinder, KeyQuery, OpenOutcome, Opened, Search, open};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// One crash point in this many also gets a second power cut at every call of its recovery, which yields hundreds of
/// states.
const CUT_RECOVERIES: u64 = 16;

/// One state in this many is written to, compacted and crashed again after its recovery.
const FURTHER_WRITES: u64 = 8;

/// Number of random subsets of the unsynced changes tried per crash point.
const SUBSETS: u64 = 4;

/// Number of torn-write variants per crash point, both for the last unsynced change and for all of them.
const TEARS: u64 = 4;

/// A crash state that violates a guarantee.
#[derive(Debug, Clone)]
pub struct CrashViolation {
    /// The seed of the script.
    pub seed: u64,
    /// The number of mutating disk calls before the power cut.
    pub calls: u64,
    /// The step of the script that was interrupted.
    pub step: String,
    /// A description of the violation.
    pub what: String,
}

/// Checks crash states of the scripts from `seed` upward, until `states` have been checked or one violates a guarantee.
/// States with identical files and identical acknowledgement counts are checked once.
pub fn enumerate(seed: u64, states: u64) -> (StateCounts, Option<CrashViolation>) {
    let mut enumeration = Enumeration { states: StateCounts::default(), seen: BTreeSet::new() };
    for seed in seed.. {
        for calls in 0.. {
            let checked = enumeration.prefix(seed, calls);
            match checked {
                Ok(Progress::More) => {}
                Ok(Progress::ScriptEnded) => break,
                Err((step, what)) => return (enumeration.states, Some(CrashViolation { seed, calls, step, what })),
            }
            if enumeration.states.total() >= states {
                return (enumeration.states, None);
            }
        }
        enumeration.states.scripts += 1;
    }
    (enumeration.states, None)
}

enum Progress {
    More,
    ScriptEnded,
}

struct Enumeration {
    states: StateCounts,
    /// Hashes of the states already checked, covering the disk contents and the expected records.
    seen: BTreeSet<u64>,
}

impl Enumeration {
    /// Checks all crash states for a power cut after `calls` disk calls.
    fn prefix(&mut self, seed: u64, calls: u64) -> Result<Progress, (String, String)> {
        let played =
            catch_panic(|| script::play(seed, calls)).map_err(|what| ("running the script".to_owned(), what))?;
        let Cut { disk, history, step, refused, .. } = played;
        let mut random = Random::from_seed(seed.rotate_left(32) ^ calls);
        let target = (step, target_of(refused.as_ref()));
        let violation = |what| (format!("{step}, {}", target.1), what);
        for crash in crashes(&mut random, disk.unsynced()) {
            let crashed = crashed(&disk, &crash);
            self.state(&crashed, &history, target, &mut random).map_err(violation)?;
        }
        if random.below(CUT_RECOVERIES) == 0 {
            for outcome in [CrashOutcome::Dropped, CrashOutcome::Kept, CrashOutcome::Torn(random.u64())] {
                let outcomes = vec![outcome; disk.unsynced()];
                self.recoveries(&crashed(&disk, &outcomes), &history, &mut random).map_err(violation)?;
            }
        }
        Ok(if refused.is_some() { Progress::More } else { Progress::ScriptEnded })
    }

    /// Cuts the power again at every disk call of the recovery.
    fn recoveries(&mut self, disk: &SimDisk, history: &History, random: &mut Random) -> Result<(), String> {
        let begun = begun(history);
        for inside in 0.. {
            let again = Arc::new(disk.snapshot());
            again.cut_power_after(inside);
            let opened = catch_panic(|| Ok(open(again.clone(), begun.options()).map(drop)))?;
            let target = ("crash recovery", target_of(again.interrupted_call().as_ref()));
            for crash in crashes(random, again.unsynced()) {
                self.state(&crashed(&again, &crash), &begun, target, random)
                    .map_err(|what| format!("recovery interrupted at call {inside}: {what}"))?;
            }
            match (opened, again.interrupted_call()) {
                (Ok(()), _) => return Ok(()),
                (Err(_), Some(_)) => {}
                (Err(error), None) => return Err(format!("recovery failed: {error}")),
            }
        }
        Ok(())
    }

    /// Checks one state by recovering it twice. Some states also get further writes and another crash.
    fn state(
        &mut self,
        disk: &SimDisk,
        history: &History,
        target: (&'static str, &'static str),
        random: &mut Random,
    ) -> Result<(), String> {
        let expected = (history.acknowledged as u64) << 32 | history.submitted.len() as u64;
        let write_further = random.below(FURTHER_WRITES) == 0;
        if !self.seen.insert(disk.digest().rotate_left(17) ^ expected) {
            return Ok(());
        }
        self.states.count(target.0, target.1);
        let disk = Arc::new(disk.snapshot());
        catch_panic(|| check(&disk, history))?;
        if write_further { catch_panic(|| check_further_writes(&disk, history)) } else { Ok(()) }
    }
}

/// Recovers a crashed directory, checks it against the history, and checks that a second recovery gives the same state.
fn check(disk: &Arc<SimDisk>, history: &History) -> Result<(), String> {
    let mut history = begun(history);
    let store = open(disk.clone(), history.options()).map_err(|error| format!("recovery failed: {error}"))?;
    let model = Model::read(&store);
    history.check(&store, &model, Interruption::Machine)?;
    check_merged_files(disk, &store)?;
    disk.end_process();
    history.recoveries += 1;
    let again = open(disk.clone(), history.options()).map_err(|error| format!("second recovery failed: {error}"))?;
    if again.recovered.outcome != OpenOutcome::SameActor {
        return Err(format!(
            "second recovery did not keep the actor: {:?}: {:?}",
            again.recovered.outcome, again.recovered.findings
        ));
    }
    assert_same(&store.recovered, &again.recovered, "second recovery");
    disk.end_process();
    Ok(())
}

/// Checks that the merged files that have survived a crash do not change a listing.
fn check_merged_files(disk: &Arc<SimDisk>, store: &Opened<SimDisk>) -> Result<(), String> {
    let finder = KeyFinder::new(disk.clone(), store.reader.clone());
    let snapshot = store.log.key_snapshot();
    let query = KeyQuery { limit: usize::MAX, ..KeyQuery::default() };
    let search = Search { query: &query, wanted: &|_| true, indexes: &[], is_due: &|| false };
    let expected = finder.page(&snapshot, search);
    // This opens the files. It fails if it continues with a torn one.
    let _ = finder.merge_files(&snapshot, &[], super::harness::MERGE_OPTIONS);
    let found = finder.page(&snapshot, search);
    if found == expected { Ok(()) } else { Err(format!("merged files list {found:?} instead of {expected:?}")) }
}

/// Writes to a recovered directory, compacts it and crashes again. All acknowledged writes must survive.
fn check_further_writes(disk: &Arc<SimDisk>, history: &History) -> Result<(), String> {
    let mut history = begun(&begun(history));
    let mut harness = StoreHarness::open(disk, history.options()).map_err(|error| error.to_string())?;
    history.restart_from(&harness.store, Model::read(&harness.store));
    let failed = |error: &dyn std::fmt::Display| format!("write after recovery failed: {error}");
    let next = harness.store.log.last_sequence().0 + 1;
    for n in 0..3 {
        let batch = [super::model::put_by(history.actor, 0, &format!("key-{n}"), next + n, 700)];
        history.submit(0, &batch);
        harness.append(&batch).map_err(|error| failed(&error))?;
        history.acknowledge()?;
        harness.step_jobs().map_err(|error| failed(&error))?;
        for _ in 0..4 {
            if harness.step_compaction().map_err(|error| failed(&error))? == CompactionStatus::Finished {
                break;
            }
        }
    }
    let is_synced = history.durability == dunlin_store::Durability::Fsync;
    disk.crash_with(|_| if is_synced { CrashOutcome::Dropped } else { CrashOutcome::Kept });
    history.boot += 1;
    check(disk, &history)
}

/// Returns the history after a reboot and the start of another recovery.
fn begun(history: &History) -> History {
    History { recoveries: history.recoveries + 1, boot: history.boot + 1, ..history.clone() }
}

/// Returns the combinations of outcomes to try for the unsynced changes: all dropped, all kept, each one alone dropped
/// or kept, random subsets, and torn writes.
fn crashes(random: &mut Random, unsynced: usize) -> Vec<Vec<CrashOutcome>> {
    let all = |outcome: &mut dyn FnMut(usize) -> CrashOutcome| (0..unsynced).map(outcome).collect::<Vec<_>>();
    let mut crashes = vec![all(&mut |_| CrashOutcome::Dropped), all(&mut |_| CrashOutcome::Kept)];
    for one in 0..unsynced {
        crashes.push(all(&mut |at| if at == one { CrashOutcome::Dropped } else { CrashOutcome::Kept }));
        crashes.push(all(&mut |at| if at == one { CrashOutcome::Kept } else { CrashOutcome::Dropped }));
    }
    for _ in 0..SUBSETS {
        crashes.push(all(&mut |_| if random.chance(0.5) { CrashOutcome::Kept } else { CrashOutcome::Dropped }));
    }
    for _ in 0..TEARS {
        let seed = random.u64();
        crashes.push(all(&mut |at| if at + 1 == unsynced { CrashOutcome::Torn(seed) } else { CrashOutcome::Kept }));
        crashes.push(all(&mut |_| CrashOutcome::Torn(random.u64())));
    }
    crashes
}

fn crashed(disk: &SimDisk, outcomes: &[CrashOutcome]) -> SimDisk {
    let crashed = disk.snapshot();
    // Injected faults do not outlive the crash.
    crashed.clear_pending_faults();
    crashed.crash_with(|at| outcomes.get(at).copied().unwrap_or(CrashOutcome::Kept));
    crashed
}

/// Returns the report column for the disk call that the power cut interrupted.
fn target_of(refused: Option<&Operation>) -> &'static str {
    let Some(refused) = refused else { return "at the end" };
    let name = match refused {
        Operation::Create(name) | Operation::Allocate(name, _) | Operation::Sync(name) | Operation::Remove(name) => {
            name
        }
        Operation::Write(name, ..) | Operation::Rename(name, _) => name,
        Operation::SyncDirectory => return "names",
    };
    match (name.split(['-', '.']).next(), refused) {
        (_, Operation::Remove(_)) => "removal",
        (Some("manifest"), _) => "manifest",
        (Some("keys"), _) if name.starts_with("keys-") => "key file",
        (Some("merged"), _) => "key file",
        (Some("keys"), _) => "data keys",
        (Some("checkpoint"), _) => "checkpoint",
        (Some("segment"), Operation::Rename(..) | Operation::Write(_, 0, _)) => "roll, output",
        (Some("segment"), _) if name.ends_with(".new") => "new segment",
        (Some("segment"), _) => "tail",
        _ => "marker",
    }
}

/// Runs `check`, converting a panic into an error.
pub(super) fn catch_panic<T>(check: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panicked: {}", text.unwrap_or_default()))
    })
}
