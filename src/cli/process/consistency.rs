//! The value of the `--consistency` options.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use dunlin_api::Consistency;

/// Returns a parser that also describes the values in `--help`.
pub(crate) fn consistency_parser() -> impl TypedValueParser<Value = Consistency> {
    let values = [
        PossibleValue::new("eventual").help("Quorum reads and writes. Concurrent writes can become siblings"),
        PossibleValue::new("strong").help("Linearizable, with transactions. Needs a majority of the replicas"),
    ];
    PossibleValuesParser::new(values)
        .map(|name| if name == "strong" { Consistency::Strong } else { Consistency::Eventual })
}
