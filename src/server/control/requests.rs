//! The admin requests that wait for a response from the control plane.

use dunlin_core::control::{ApplyError, ControlInput, PolicyInput};
use dunlin_model::policy::PolicyError;
use dunlin_runtime::cluster::control_handle::ControlRequest;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// Numbers the requests, and returns each result to its client.
#[derive(Default)]
pub(super) struct PendingRequests {
    layouts: BTreeMap<u64, oneshot::Sender<Result<(), ApplyError>>>,
    policies: BTreeMap<u64, oneshot::Sender<Result<(), PolicyError>>>,
    last_request: u64,
}

impl PendingRequests {
    /// Returns the input that executes a request.
    pub(super) fn register(&mut self, received: ControlRequest) -> ControlInput {
        self.last_request += 1;
        let request = self.last_request;
        match received {
            ControlRequest::Input(input) => input,
            ControlRequest::Apply { expected, layout, response } => {
                self.layouts.insert(request, response);
                ControlInput::Apply { request, expected, layout }
            }
            ControlRequest::SetTransfers { mode, response } => {
                self.layouts.insert(request, response);
                ControlInput::SetTransfers { request, mode }
            }
            ControlRequest::EditPolicies { edits, response } => {
                self.policies.insert(request, response);
                ControlInput::Policies(PolicyInput::Write { request, edits })
            }
            ControlRequest::ConfirmPolicies { names, quorum, response } => {
                self.policies.insert(request, response);
                ControlInput::Policies(PolicyInput::Confirm { request, names, quorum })
            }
        }
    }

    pub(super) fn finish_layout_request(&mut self, request: u64, result: Result<(), ApplyError>) {
        if let Some(client) = self.layouts.remove(&request) {
            // The client may have disconnected.
            let _ = client.send(result);
        }
    }

    pub(super) fn finish_policy_request(&mut self, request: u64, result: Result<(), PolicyError>) {
        if let Some(client) = self.policies.remove(&request) {
            // The client may have disconnected.
            let _ = client.send(result);
        }
    }
}
