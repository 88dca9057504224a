//! The second step of recovery: decides which records are valid and whether the actor can be kept. Performs no I/O.

use super::damage::{Damage, Partitions};
use super::directory_scan::{DirectoryScan, FoundSegment, SegmentDefect};
use super::recovered::{OpenOutcome, RotationReason};
use crate::format::manifest::{DirectoryKind, Manifest, ManifestState, Shutdown};
use crate::format::sealed::{SealedLog, SealedSegment};
use crate::segment::header::SEGMENT_HEADER_BYTES;
use crate::segment::scan::{FrameRef, Span};
use crate::{Durability, Finding, FindingKind, Sequence};
use dunlin_model::causal::Intervals;

/// The decisions that recovery will carry out.
pub(crate) struct RecoveryPlan {
    pub(crate) outcome: OpenOutcome,
    /// Whether the manifest on disk is usable.
    pub(crate) has_manifest: bool,
    /// The sealed segments that still exist.
    pub(crate) sealed: SealedLog,
    /// The valid frames of the unsealed segments, one per sequence number, in ascending order.
    pub(crate) accepted: Vec<FrameRef>,
    /// All valid records up to this one are already durable.
    pub(crate) durable: Sequence,
    /// The last sequence number that is either valid or lost.
    pub(crate) last: Sequence,
    /// All lost sequence numbers, including those from earlier recoveries.
    pub(crate) lost: Intervals,
    /// The last segment and the end offset of its valid data.
    pub(crate) end: (u32, u32),
    pub(crate) findings: Vec<Finding>,
    /// The partitions to reset if the outcome requires that.
    pub(super) damage: Damage,
}

impl RecoveryPlan {
    /// Makes a plan from a directory scan. `boot` is the hash of the current kernel boot id.
    ///
    /// Sequence numbers after the sealed segments are contiguous. A gap at or below the highest sync watermark is
    /// corruption. The first gap above the watermark is a torn tail, and the log ends there.
    pub(crate) fn new(dir_scan: &DirectoryScan, boot: u64, level: VerifyLevel) -> RecoveryPlan {
        let manifest = usable_manifest(dir_scan);
        let sealed = dir_scan.sealed.as_ref().map(|(sealed, _)| sealed.clone()).unwrap_or_default();
        let frames = valid_frames(dir_scan, manifest, sealed.through);
        let durable = durable(dir_scan, manifest);
        let known_lost = manifest.map(Manifest::lost_sequences).unwrap_or_default();
        let mut present = known_lost.clone();
        present.insert_range(1, sealed.through.max(dir_scan.compacted_through()).0);
        for frame_ref in frames.iter() {
            present.insert(frame_ref.sequence.0);
        }
        let missing = Intervals::up_to(durable.0).difference(&present);
        let mut covered = present;
        covered.insert_range(1, durable.0);
        let last = covered.base();
        let accepted = frames.into_iter().filter(|frame_ref| frame_ref.sequence.0 <= last).collect::<Vec<_>>();
        let mut lost = known_lost;
        lost.union(&missing);
        let mut plan = RecoveryPlan {
            outcome: OpenOutcome::SameActor,
            has_manifest: manifest.is_some(),
            end: sealed.segments.last().map_or((0, 0), |last| (last.segment, last.end)),
            sealed,
            accepted,
            durable,
            last: Sequence(last),
            lost,
            damage: Damage::TOTAL,
            findings: missing.ranges().map(|(from, to)| Finding::lost_records(from, to)).collect(),
        };
        let has_losses = level >= VerifyLevel::ResetDamaged || !missing.is_empty();
        let minimum = if has_losses { Condition::Corrupt } else { Condition::Intact };
        let condition = plan.check_sealed(dir_scan).max(plan.check_tail(dir_scan, manifest)).max(minimum);
        plan.outcome = outcome(dir_scan, manifest, boot, condition);
        if let Some(manifest) = manifest.filter(|manifest| plan.knows_all_losses(dir_scan, manifest)) {
            plan.damage = Damage::of_tail(dir_scan.identifiers(manifest.newest), &missing, &plan.lost);
        }
        if level == VerifyLevel::ResetClocks || !dir_scan.defects.is_empty() {
            plan.damage.clocks = Partitions::All;
        }
        plan
    }

    /// Returns whether the log is corrupt, but no record can have followed the last known sequence number.
    fn knows_all_losses(&self, dir_scan: &DirectoryScan, manifest: &Manifest) -> bool {
        let hides_end = |finding: &Finding| match finding.kind {
            FindingKind::LostSegment => !dir_scan.defects.contains_key(&finding.segment),
            FindingKind::UnreadableBytes => {
                (finding.segment, finding.offset + finding.bytes) > (self.end.0, self.end.1.into())
            }
            _ => false,
        };
        self.outcome == OpenOutcome::NewActor { reason: RotationReason::Corruption }
            && (manifest.kind, manifest.durability) == (DirectoryKind::Live, Durability::Fsync)
            && !self.findings.iter().any(hides_end)
    }

    /// Returns whether the partitions that no lost record belongs to are intact.
    pub(super) fn has_intact_partitions(&self) -> bool {
        self.damage.clocks != Partitions::All
    }

    /// Returns whether clocks must be reduced to the dots of intact live versions (clock-reset rule).
    pub(crate) fn resets(&self) -> bool {
        matches!(self.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks())
    }

    /// Returns whether the directory is an intact backup.
    pub(crate) fn restores(&self) -> bool {
        self.outcome == OpenOutcome::NewActor { reason: RotationReason::Restored }
    }

    /// Reports problems with the checkpoint and the sealed segments, and removes lost segments from the plan.
    fn check_sealed(&mut self, dir_scan: &DirectoryScan) -> Condition {
        let manifest = current_manifest(dir_scan);
        if manifest.is_some_and(|manifest| manifest.sealed.checkpoint.is_some()) && dir_scan.sealed.is_none() {
            self.findings.push(Finding::of_segment(FindingKind::CorruptCheckpoint, 0));
        }
        self.findings.extend(
            dir_scan.obsolete.iter().map(|obsolete| Finding::of_segment(FindingKind::ObsoleteSegment, *obsolete)),
        );
        let missing = |sealed: &SealedSegment| {
            dir_scan.defects.get(&sealed.segment).is_some_and(|defect| *defect != SegmentDefect::Truncated)
        };
        let (missing, present): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.sealed.segments).into_iter().partition(missing);
        self.sealed.segments = present;
        for sealed in &missing {
            self.findings.push(Finding::of_segment(FindingKind::LostSegment, sealed.segment));
            if let Some((lowest, _)) = sealed.sequences {
                self.findings.push(Finding::lost_records(lowest.0, lowest.0 + sealed.records.saturating_sub(1)));
            }
            self.lost.union(&self.sealed.only_in(sealed));
        }
        if dir_scan.defects.is_empty() { Condition::Intact } else { Condition::Corrupt }
    }

    /// Reports problems with the unsealed segments and returns the worst condition.
    fn check_tail(&mut self, dir_scan: &DirectoryScan, manifest: Option<&Manifest>) -> Condition {
        let newest = manifest.map_or(u32::MAX, |manifest| manifest.newest);
        let mut condition = Condition::Intact;
        for segment in &dir_scan.bad_headers {
            let kind = if *segment > newest { FindingKind::UnfinishedSegment } else { FindingKind::LostSegment };
            condition = condition.max(if *segment > newest { Condition::Intact } else { Condition::Corrupt });
            self.findings.push(Finding::of_segment(kind, *segment));
        }
        if manifest.is_some() && newest > 0 && !dir_scan.accounts_for(newest) {
            condition = Condition::Corrupt;
            self.findings.push(Finding::of_segment(FindingKind::LostSegment, newest));
        }
        let valid = dir_scan.segments.range(..=newest);
        let last_segment = valid.clone().next_back().map(|(segment, _)| *segment);
        let cuts = dir_scan.cuts(newest);
        for (segment, found) in valid {
            let cut = cuts.get(segment).copied().unwrap_or_default().min(self.last);
            let end = self.valid_end(found, cut);
            let seen = self.check_segment(*segment, found, end);
            if last_segment == Some(*segment) {
                self.end = (*segment, end);
                condition = condition.max(seen);
            }
        }
        for segment in dir_scan.segments.keys().filter(|segment| **segment > newest) {
            self.findings.push(Finding::of_segment(FindingKind::UnfinishedSegment, *segment));
        }
        condition
    }

    /// Returns the end offset of the last frame with a sequence number up to `cut`.
    fn valid_end(&self, found: &FoundSegment, cut: Sequence) -> u32 {
        let valid = found.scan.frames.iter().filter(|frame_ref| frame_ref.sequence <= cut);
        let ends = valid.map(|frame_ref| frame_ref.location.offset.saturating_add(frame_ref.location.length));
        ends.max().unwrap_or(SEGMENT_HEADER_BYTES as u32)
    }

    /// Reports invalid bytes before `end` as corruption, and everything after it as a torn tail.
    fn check_segment(&mut self, segment: u32, found: &FoundSegment, end: u32) -> Condition {
        let mut condition = Condition::Intact;
        let mut report =
            |kind, span: Span| self.findings.push(Finding { kind, segment, offset: span.offset, bytes: span.bytes });
        for span in &found.scan.unreadable {
            report(FindingKind::UnreadableBytes, *span);
            condition = Condition::Corrupt;
        }
        let frames = found.scan.frames.iter().map(|frame_ref| Span {
            offset: frame_ref.location.offset.into(),
            bytes: frame_ref.location.length.into(),
        });
        let (inner, torn): (Vec<Span>, Vec<Span>) =
            found.scan.bad.iter().copied().partition(|span| span.offset < u64::from(end));
        for span in inner {
            report(FindingKind::CorruptBytes, span);
        }
        let trailing = frames.filter(|span| span.offset >= u64::from(end)).chain(torn);
        if let Some(stop) = trailing.map(|span| span.offset + span.bytes).max() {
            report(FindingKind::TornTail, Span { offset: end.into(), bytes: stop - u64::from(end) });
            condition = condition.max(Condition::Torn);
        }
        condition
    }
}

/// How thoroughly recovery verifies the sealed segments. When an attempt finds corruption, recovery restarts at a
/// higher level. Each level is tried at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VerifyLevel {
    /// Key file blocks are verified as they are read.
    Minimal,
    /// All key files are verified first and rebuilt if corrupt.
    KeyFiles,
    /// All sealed records are verified as well. Used after a failed read and when restoring a backup.
    AllRecords,
    /// Records are lost. Everything is verified, and the clocks of their partitions are reset.
    ResetDamaged,
    /// Records of unknown partitions are lost. Everything is verified and all clocks are reset.
    ResetClocks,
}

/// The condition of the log, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Intact,
    Torn,
    Corrupt,
}

/// Returns the manifest unless it is unreadable or older than the log.
fn current_manifest(dir_scan: &DirectoryScan) -> Option<&Manifest> {
    dir_scan.manifest.known().filter(|_| !dir_scan.manifest_is_stale())
}

/// Returns the manifest if recovery can rely on it. A compacted log also needs its checkpoint, without which removed
/// records cannot be distinguished from lost ones.
fn usable_manifest(dir_scan: &DirectoryScan) -> Option<&Manifest> {
    current_manifest(dir_scan).filter(|_| dir_scan.compacted_through() == Sequence(0))
}

/// Returns the valid frames after `sealed`, one per sequence number, in ascending order. Of duplicates, the copy in the
/// newest segment wins because it was synced.
fn valid_frames(dir_scan: &DirectoryScan, manifest: Option<&Manifest>, sealed: Sequence) -> Vec<FrameRef> {
    let newest = manifest.map_or(u32::MAX, |manifest| manifest.newest);
    let lost = manifest.map(Manifest::lost_sequences).unwrap_or_default();
    let cuts = dir_scan.cuts(newest);
    let mut frames: Vec<FrameRef> = Vec::new();
    for (segment, found) in dir_scan.segments.range(..=newest) {
        let cut = cuts.get(segment).copied().unwrap_or_default();
        let valid = |frame_ref: &&FrameRef| {
            frame_ref.sequence > sealed && frame_ref.sequence <= cut && !lost.contains(frame_ref.sequence.0)
        };
        frames.extend(found.scan.frames.iter().filter(valid));
    }
    frames.sort_by_key(|frame_ref| (frame_ref.sequence, std::cmp::Reverse(frame_ref.location)));
    frames.dedup_by_key(|frame_ref| frame_ref.sequence);
    frames
}

/// Returns the highest sequence number that the manifest, a sync watermark or an identifier records as durable.
fn durable(dir_scan: &DirectoryScan, manifest: Option<&Manifest>) -> Sequence {
    let newest = manifest.map_or(u32::MAX, |manifest| manifest.newest);
    let watermarks = dir_scan.segments.range(..=newest).map(|(_, found)| found.scan.durable);
    let identified = dir_scan.identifiers(newest).map(|record| record.sequence).filter(|_| manifest.is_some());
    watermarks.chain(identified).chain(manifest.map(|manifest| manifest.durable)).max().unwrap_or_default()
}

fn outcome(dir_scan: &DirectoryScan, manifest: Option<&Manifest>, boot: u64, condition: Condition) -> OpenOutcome {
    let new_actor = |reason| OpenOutcome::NewActor { reason };
    if matches!(dir_scan.manifest, ManifestState::Absent) && !dir_scan.had_log {
        return OpenOutcome::New;
    }
    let Some(manifest) = manifest else { return new_actor(RotationReason::ManifestLost) };
    let unsynced = manifest.durability == Durability::Os && manifest.shutdown == Shutdown::Open;
    if dir_scan.poisoned {
        new_actor(RotationReason::Poisoned)
    } else if manifest.kind == DirectoryKind::Backup {
        new_actor(if condition == Condition::Corrupt { RotationReason::Corruption } else { RotationReason::Restored })
    } else if condition == Condition::Corrupt {
        new_actor(RotationReason::Corruption)
    } else if unsynced && manifest.boot != boot {
        new_actor(RotationReason::MachineRestart)
    } else if condition == Condition::Torn {
        new_actor(RotationReason::TornTail)
    } else {
        OpenOutcome::SameActor
    }
}
