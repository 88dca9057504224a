//! Probes the node of a queue before a transaction goes there, because it cannot be sent twice (forward-once rule).

use crate::node::strong::consensus::executor::lock;
use crate::node::strong::consensus::request::Request;
use dunlin_model::base::{NodeId, Time};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A probe may take the remaining timeout divided by this number.
const TIMEOUT_DIVISOR: u32 = 4;

type Probe = Shared<BoxFuture<'static, ()>>;

/// The latest probe of each peer, with its time. The transactions of one instant share it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Probes(Arc<Mutex<BTreeMap<NodeId, (Time, Probe)>>>);

impl Probes {
    /// Completes once `node` has responded or has become unresponsive, or the probe has timed out.
    pub(super) fn await_response(&self, request: &Request, node: NodeId) -> Probe {
        let io = request.io();
        let now = io.now().time;
        let mut probes = lock(&self.0);
        if let Some((sent_at, probe)) = probes.get(&node)
            && *sent_at == now
            && probe.peek().is_none()
        {
            return probe.clone();
        }
        let mut call = io.probe(node, now + request.remaining() / TIMEOUT_DIVISOR);
        let probe = async move { drop(call.next_responsive().await) }.boxed().shared();
        probes.insert(node, (now, probe.clone()));
        probe
    }
}
