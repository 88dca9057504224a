//! The example commands that `dunlin dev` prints once the cluster is ready.

use super::directory::DevNode;
use dunlin_api::shell_word;

/// Returns example commands that use this cluster's addresses.
pub(super) fn try_next(nodes: &[DevNode]) -> String {
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return String::new() };
    let one = first.url();
    let other = last.url();
    let count = nodes.len();
    let name = &last.name;
    let directory = shell_word(last.directory.display());
    let file = shell_word(last.file().display());
    // Use the full path, because a binary started by `cargo run` is not on the PATH.
    let dunlin = std::env::current_exe().map_or_else(|_| "dunlin".into(), |path| shell_word(path.display()));
    format!(
        "\
The cluster is running with {count} node(s). Press Ctrl-C to stop it. Things to try:

  # Open the web console in a browser: {one}/ui/

  # Write through one node, read through another, then delete.
  curl -i -X PUT {one}/kv/greeting -d 'hello'
  curl -i {other}/kv/greeting
  curl -i -X DELETE {one}/kv/greeting

  # Replace exactly the version you read by sending its context with the write.
  curl -s -X PUT {one}/kv/tea -d 'green'
  context=$(curl -sI {one}/kv/tea | tr -d '\\r' | awk 'tolower($1) == \"dunlin-context:\" {{print $2}}')
  curl -i -X PUT {one}/kv/tea -H \"Dunlin-Context: $context\" -d 'black'

  # A second write with the same context is concurrent. Both values are kept as siblings, and GET returns 409.
  curl -i -X PUT {other}/kv/tea -H \"Dunlin-Context: $context\" -d 'white'
  curl -i {one}/kv/tea
  curl -s -H 'Accept: application/vnd.dunlin.siblings+json' {one}/kv/tea
  # To resolve the siblings, write a new value with the context from that response.

  # Write two keys atomically. Transactions need a strong namespace, which strong/ is by default.
  curl {one}/txn -d '{{\"if\": [{{\"key\": \"strong/a\", \"exists\": false}}], \"then\": [
    {{\"op\": \"put\", \"key\": \"strong/a\", \"value\": \"7\"}}, {{\"op\": \"put\", \"key\": \"strong/b\", \"value\": \"3\"}}]}}'

  # Kill a node and restart it. It catches up on the writes that it missed.
  kill -9 $(cat {directory}/pid)
  {dunlin} serve --config {file}        # {name}
"
    )
}
