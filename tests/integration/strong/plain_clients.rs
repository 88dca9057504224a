//! What a client without an SDK relies on.

use super::fixture::*;
use crate::support::manual_cluster::{make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::Request;
use serde_json::json;
