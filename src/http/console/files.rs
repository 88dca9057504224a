//! The files of the console, embedded in the binary.

macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("assets/", $name)))),*]
    };
}

/// The path below `/ui/` and the content of each file.
const FILES: &[(&str, &str)] = embed![
    "admin/access.js",
    "admin/layout.js",
    "admin/namespaces.js",
    "admin/plan.js",
    "admin/transactions.js",
    "app.js",
    "icon.svg",
    "index.html",
    "keys/detail.js",
    "keys/editor.js",
    "keys/find.js",
    "keys/history.js",
    "keys/page.js",
    "keys/prefix.js",
    "keys/range.js",
    "keys/store.js",
    "keys/value.js",
    "lib/api.js",
    "lib/bytes.js",
    "lib/dialogs.js",
    "lib/format.js",
    "lib/json.js",
    "lib/route.js",
    "lib/view.js",
    "lib/widgets.js",
    "lib/wording.js",
    "overview/charts.js",
    "overview/events.js",
    "overview/health.js",
    "overview/history.js",
    "overview/monitor.js",
    "overview/node.js",
    "overview/page.js",
    "overview/ring.js",
    "style.css",
    "vendor/htm.LICENSE",
    "vendor/htm.js",
    "vendor/preact-hooks.js",
    "vendor/preact.LICENSE",
    "vendor/preact.js",
    "vendor/uplot.LICENSE",
    "vendor/uplot.css",
    "vendor/uplot.js",
];

/// Returns the content type and the content of the file at `path`. The empty path is the page itself.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, content) = FILES.iter().find(|(name, _)| *name == path)?;
    let content_type = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css",
        "svg" => "image/svg+xml",
        "js" => "text/javascript",
        _ => "text/plain; charset=utf-8",
    };
    Some((content_type, content))
}
