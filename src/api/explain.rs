//! The value of the `Dunlin-Explain` header.

use serde::Serialize;

/// The trace of one request.
#[derive(Serialize)]
pub struct ExplainHeader {
    /// Name of the coordinating node.
    pub coordinator: String,
    /// Duration of the request in microseconds.
    pub took_us: u64,
    /// The calls to replicas.
    pub replicas: Vec<Call>,
}

/// One call to a replica.
#[derive(Serialize)]
pub struct Call {
    /// Name of the called node.
    pub node: String,
    /// `state`, `copy`, `hint`, `list`, `propose`, `prepare`, `accept` or `forward`.
    pub kind: &'static str,
    /// Microseconds from the start of the request to the call.
    pub sent_us: u64,
    /// Microseconds from the start of the request to the response, if there was one.
    pub responded_us: Option<u64>,
    /// `versions`, `same`, `stored`, `refused`, `promised`, `preempted`, `locked` or `done`, if there was a response.
    pub result: Option<&'static str>,
    /// Names of the nodes that a hint is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint_for: Option<Vec<String>>,
    /// Some of the replica's live dots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Vec<String>>,
    /// For strong keys: the number of the round, from 1. The calls of one round were sent together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round: Option<u16>,
    /// For strong keys: the name of the calling node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The proposed step, such as `write`, `lock` or `commit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}
