//! Checks that the settings reach the components that they configure.

use dunlin_core::membership::DetectorConfig;
use dunlin_core::node::NodeConfig;
use dunlin_core::replication::Options;
use dunlin_host::settings::{Bounds, Membership, SETTING_SPECS, SettingSpec, Settings, Sources};
use dunlin_http::HttpLimits;
use std::time::Duration;

fn defaults() -> Settings {
    Sources::default().read().unwrap()
}

/// Returns a flag value for this setting whose number, length or item count is `size`.
fn flag_of(spec: &SettingSpec, size: u64) -> String {
    let items = |item: fn(u64) -> String| (0..size).map(item).collect::<Vec<_>>().join(",");
    match spec.name().as_str() {
        "node.name" | "node.zone" => "x".repeat(size as usize),
        "node.allowed_origins" => items(|number| format!("http://a{number}")),
        "node.seeds" => items(|number| format!("a:{}", number + 1)),
        "node.allowed_hosts" | "cluster.secret_file" | "storage.encryption_key_file" => {
            items(|number| number.to_string())
        }
        "storage.compression" => items(|number| format!("{number}=lz4")),
        _ => size.to_string(),
    }
}

#[test]
fn every_setting_enforces_its_bounds_and_takes_effect() {
    let parts = |settings: &Settings| {
        (
            HttpLimits::from(&settings.limits),
            settings.node_config(),
            settings.membership.detector(1),
            settings.defaults.options(),
        )
    };
    let bounded: Vec<_> = SETTING_SPECS.iter().filter(|spec| spec.bounds != Bounds::NONE).collect();
    assert!(bounded.len() > 30);
    for spec in bounded {
        let Bounds { min, max } = spec.bounds;
        let below = min.checked_sub(1);
        // The default of this setting is its maximum.
        let changed = if spec.name() == "limits.change_log_bytes" { min } else { max };
        for size in below.into_iter().chain([min, min + 1, max - 1, max, max + 1]) {
            let flags = vec![(spec.flag(), flag_of(spec, size))];
            let read = Sources { flags, ..Sources::default() }.read();
            assert_eq!(read.is_ok(), spec.bounds.contains(size), "{} = {size}", spec.name());
            if size == changed && ["limits", "repair", "membership", "defaults"].contains(&spec.section) {
                assert_ne!(parts(&read.unwrap()), parts(&defaults()), "{}", spec.name());
            }
        }
    }
}

#[test]
fn detector_timers_are_proportional_to_the_probe_interval() {
    let config = Membership { address: None, probe_interval: Duration::from_secs(2) }.detector(1);
    let timers = [config.ping_timeout, config.full_sync_interval, config.retry_base, config.retry_cap];
    assert_eq!(timers.map(|timer| timer.as_millis()), [800, 40_000, 2_000, 20_000]);
}

#[test]
fn defaults_match_the_component_defaults() {
    let settings = defaults();
    assert_eq!(settings.defaults.options(), Options::default());
    assert_eq!(HttpLimits::from(&settings.limits), HttpLimits::default());
    assert_eq!(settings.membership.detector(1), DetectorConfig::default());
    assert_eq!(settings.node_config(), NodeConfig::default());
    assert_eq!(settings.storage.segment_bytes.0, 64 << 20);
}
