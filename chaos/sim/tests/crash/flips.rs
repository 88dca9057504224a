//! A short run of `chaos flips`.

use crate::sweep;
use dunlin_sim::crash::{Coverage, EncryptionMode, ShutdownKind, flip};

#[test]
#[ignore = "slow tier"]
fn flipped_byte_loses_at_most_its_own_record() {
    let stores =
        EncryptionMode::ALL.map(|encryption| [(ShutdownKind::Crash, encryption), (ShutdownKind::Close, encryption)]);
    for (seed, (shutdown, encryption)) in (1..).zip(stores.concat()).take(sweep::size(1, usize::MAX)) {
        let (flips, broken) =
            flip(seed, shutdown, encryption, Coverage { every: sweep::size(29, 9), all_bits_every: 16 });
        assert_eq!(broken, None, "\n{flips}");
        for kind in ["segment", "keys", "checkpoint", "manifest"] {
            assert!(flips.files.get(kind).is_some_and(|file| file.bytes > 0), "no {kind} file was tested:\n{flips}");
        }
        let segments = flips.files["segment"];
        assert!(
            segments.reset > 0 && segments.gone > 0 && segments.kept > 0,
            "the segment flips did not cover all outcomes:\n{flips}"
        );
    }
}
