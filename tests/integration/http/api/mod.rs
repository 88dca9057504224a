//! Tests of statuses, headers and error codes, over real sockets against a fake core.

mod batches;
mod console;
mod docs;
mod fixture;
mod greedy_clients;
mod limits;
mod listing;
mod node;
mod proxies;
mod request_headers;
mod siblings;
mod values;
