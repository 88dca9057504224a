//! What the parts of a node are given of the settings.

use super::{Defaults, Membership, Repair};
use crate::membership::{DetectorConfig, Lifeguard};
use crate::node::NodeConfig;
use crate::replication::{Explain, Options};

impl Defaults {
    /// What a request gets that does not say otherwise.
    pub fn options(&self) -> Options {
        let timeout_ms = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        Options { r: self.r, w: self.w, sloppiness: self.sloppy, timeout_ms, explain: Explain::No }
    }
}

impl Membership {
    /// The failure detector's settings; `first_incarnation` must be above those of earlier lives.
    pub fn detector(&self, first_incarnation: u64) -> DetectorConfig {
        DetectorConfig {
            lifeguard: Lifeguard::On,
            first_incarnation,
            probe_interval: self.probe_interval,
            probes_per_round: self.probes_per_round as usize,
            ping_timeout: self.ping_timeout,
            indirect_probes: self.indirect_probes as usize,
            suspicion_multiplier: self.suspicion_multiplier,
            full_sync_interval: self.full_sync_interval,
            retry_base: self.retry_base,
            retry_cap: self.retry_cap,
        }
    }
}

impl Repair {
    /// The core's periods; those that are no settings have their defaults.
    pub fn timings(&self) -> NodeConfig {
        NodeConfig {
            anti_entropy_interval: self.anti_entropy_interval,
            hint_interval: self.hint_drain_interval,
            bootstrap_bytes_per_second: self.bootstrap_rate.0,
            hint_bytes: self.hint_bytes.0,
            ..NodeConfig::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Bounds, SETTING_SPECS, SettingSpec, Settings, Sources};
    use super::*;
    use crate::runtime::http::HttpLimits;
    use crate::store::DEFAULT_SEGMENT_BYTES;

    fn defaults() -> Settings {
        Sources::default().read().unwrap()
    }

    /// A number, a length or so many items, as a flag of this knob has it.
    fn flag_of(knob: &SettingSpec, size: u64) -> String {
        let items = |item: fn(u64) -> String| (0..size).map(item).collect::<Vec<_>>().join(",");
        match knob.name().as_str() {
            "node.name" | "node.zone" => "x".repeat(size as usize),
            "node.seeds" => items(|number| format!("a:{}", number + 1)),
            "cluster.secret_file" | "storage.encryption_key_file" => items(|number| number.to_string()),
            "cluster.banned" => items(|number| format!("{number:016x}")),
            "storage.compression" => items(|number| format!("{number}=lz4")),
            _ => size.to_string(),
        }
    }

    #[test]
    fn every_setting_is_taken_within_its_bounds_alone_and_handed_on() {
        let parts = |settings: &Settings| {
            (
                HttpLimits::from(&settings.limits),
                settings.repair.timings(),
                settings.membership.detector(1),
                settings.defaults.options(),
            )
        };
        let bounded: Vec<_> = SETTING_SPECS.iter().filter(|knob| knob.bounds != Bounds::NONE).collect();
        assert!(bounded.len() > 30);
        for knob in bounded {
            let Bounds { min: least, max: most } = knob.bounds;
            let below = least.checked_sub(1);
            for size in below.into_iter().chain([least, least + 1, most - 1, most, most + 1]) {
                let flags = vec![(knob.flag(), flag_of(knob, size))];
                let read = Sources { flags, ..Sources::default() }.read();
                assert_eq!(read.is_ok(), knob.bounds.contains(size), "{} = {size}", knob.name());
                if size == most && ["limits", "repair", "membership", "defaults"].contains(&knob.section) {
                    assert_ne!(parts(&read.unwrap()), parts(&defaults()), "{}", knob.name());
                }
            }
        }
    }

    #[test]
    fn defaults_are_those_of_the_parts() {
        let settings = defaults();
        assert_eq!(settings.defaults.options(), Options::default());
        assert_eq!(HttpLimits::from(&settings.limits), HttpLimits::default());
        assert_eq!(settings.membership.detector(1), DetectorConfig::default());
        assert_eq!(settings.repair.timings(), NodeConfig::default());
        assert_eq!(settings.storage.segment_bytes.0, u64::from(DEFAULT_SEGMENT_BYTES));
    }
}
