//! The index and the files of the web console. `tests/console/` tests the console itself in a browser.

use super::fixture::*;
use crate::support::requests::status_and_code;
use dunlin_client::{Method, Request};
use serde_json::json;
use std::path::{Path, PathBuf};

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

#[test]
fn root_sends_browsers_to_the_console_and_gives_other_clients_an_index() {
    with_api(async |api| {
        let browser = Request::raw(Method::GET, "/").header(header("accept"), "text/html,*/*;q=0.8");
        for response in [api.send(browser).await, api.get("/ui").await] {
            assert_eq!((response.status.as_u16(), response.header("location")), (302, Some("ui/")));
        }
        let index = api.send(Request::raw(Method::GET, "/").header(header("accept"), "*/*")).await;
        assert_eq!(index.header("vary"), Some("accept"));
        let index = index.json().unwrap();
        assert_eq!(index["name"], "dunlin");
        for (_, path) in index.as_object().unwrap().iter().filter(|(name, _)| *name != "name") {
            assert_eq!(api.get(path.as_str().unwrap()).await.status, 200, "{path}");
        }
    });
}

#[test]
fn every_console_file_is_served_under_a_strict_policy() {
    let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http/console/assets");
    let mut files = files_in(&assets);
    files.retain(|path| !path.ends_with("README.md") && !path.ends_with("update.sh"));
    assert!(files.len() > 20);
    with_api(async |api| {
        for file in files {
            let path = format!("/ui/{}", file.strip_prefix(&assets).unwrap().display());
            let response = api.get(&path).await;
            assert!(response.body == std::fs::read(&file).unwrap(), "{path} is not embedded");
            let policy = response.header("content-security-policy").unwrap();
            assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{path}");
        }
        assert_eq!(api.get("/ui/").await.body, api.get("/ui/index.html").await.body);
        for path in ["/ui/missing.js", "/ui/../files.rs", "/ui/lib"] {
            assert_eq!(status_and_code(&api.get(path).await), problem(404, "not_found"), "{path}");
        }
    });
}

#[test]
fn client_of_an_open_cluster_is_an_anonymous_admin() {
    with_api(async |api| {
        let caller = api.get("/whoami").await.json().unwrap();
        assert_eq!(caller, json!({"name": "anonymous", "grants": [{"role": "admin"}]}));
    });
}
