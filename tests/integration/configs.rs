//! Tests of settings, the files generated from them, and `dunlin cluster init`.

use dunlin_host::settings::{SETTING_SPECS, Settings, Sources, example_file, reference_page};
use dunlin_model::ring::Layout;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Environment variable that regenerates the generated files.
const BLESS: &str = "DUNLIN_BLESS";

/// The settings that have no usable default.
const REQUIRED: &str = "[cluster]\nid = \"0123456789abcdef0123456789abcdef\"\n[node]\nname = \"a\"\n";

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn file(text: &str) -> Sources {
    Sources { file: "/etc/dunlin/node.toml".into(), text: text.into(), ..Sources::default() }
}

/// Loads settings from a file with `REQUIRED` and `more`, and from the given flags and variables.
fn load(more: &str, flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<Settings, String> {
    let owned =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let mut sources = file(&format!("{REQUIRED}{more}"));
    (sources.flags, sources.variables) = (owned(flags), owned(variables));
    sources.load().map_err(|error| error.to_string())
}

fn load_error(more: &str) -> String {
    load(more, &[], &[]).expect_err(more)
}

#[track_caller]
fn assert_contains(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is missing from:\n{message}");
    }
}

fn assert_generated_file(path: &str, expected: &str) {
    let path = root().join(path);
    if std::env::var_os(BLESS).is_some() {
        fs::write(&path, expected).expect("the repository should be writable");
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "{} is out of date; regenerate it with {BLESS}=1", path.display());
}

#[test]
fn example_file_is_up_to_date() {
    assert_generated_file("configs/node.toml", &example_file());
}

#[test]
fn reference_page_is_up_to_date() {
    assert_generated_file("docs/reference/configuration.md", &reference_page());
}

#[test]
fn example_file_sets_every_setting_to_its_default() {
    let path = Path::new("configs/node.toml");
    let text = fs::read_to_string(root().join(path)).unwrap();
    let example = Sources { file: path.into(), text: text.clone(), ..Sources::default() }.read().unwrap();
    let defaults = Sources { file: path.into(), ..Sources::default() }.read().unwrap();
    assert_eq!(example, defaults);
    let table: toml::Table = text.parse().unwrap();
    for spec in SETTING_SPECS {
        let set = table.get(spec.section).and_then(|section| section.get(spec.key));
        assert!(set.is_some(), "{} is not set in {}", spec.name(), path.display());
    }
}

#[test]
fn reference_page_lists_every_setting() {
    let page = fs::read_to_string(root().join("docs/reference/configuration.md")).unwrap();
    for spec in SETTING_SPECS {
        let row = format!("| `{}` | `{}` | {} |", spec.key, spec.default_literal(), spec.allowed());
        assert!(page.contains(&row), "{} is not on the page", spec.name());
    }
}

#[test]
fn three_node_example_is_valid() {
    let path = Path::new("configs/three-nodes.toml");
    let text = fs::read_to_string(root().join(path)).unwrap();
    let settings = Sources { file: path.into(), text, ..Sources::default() }.load().unwrap();
    assert_eq!(settings.advertised_membership_address().unwrap(), "10.0.0.1:7401");
}

#[test]
fn precedence_is_flag_then_variable_then_file_then_default() {
    let zone = |more: &str, flags: &[(&str, &str)], variables: &[(&str, &str)]| {
        load(more, flags, variables).unwrap().node.zone
    };
    let (in_file, flag, variable) = ("zone = \"file\"", ("node-zone", "flag"), ("DUNLIN_NODE_ZONE", "variable"));
    assert_eq!(zone("", &[], &[]), "");
    assert_eq!(zone(in_file, &[], &[]), "file");
    assert_eq!(zone(in_file, &[], &[variable]), "variable");
    assert_eq!(zone(in_file, &[flag], &[variable]), "flag");
    assert_eq!(zone("", &[flag], &[]), "flag");
}

#[test]
fn overridden_value_is_not_validated() {
    assert!(load("shards = 0", &[("node-shards", "2")], &[("DUNLIN_NODE_SHARDS", "many")]).is_ok());
}

#[test]
fn empty_flag_or_variable_turns_no_protection_off() {
    for flag in ["storage-encryption-key-file", "tls-http-certificate", "tls-http-key", "tls-http-client-ca"] {
        let variable = format!("DUNLIN_{}", flag.to_uppercase().replace('-', "_"));
        for result in [load("", &[(flag, "")], &[]), load("", &[], &[(&variable, " ")])] {
            assert!(result.unwrap_err().to_string().contains("is empty"), "{flag}");
        }
    }
}

#[test]
fn flags_and_variables_parse_lists_numbers_and_booleans() {
    let flags = [("node-seeds", "a:1, b:2"), ("defaults-r", "1"), ("defaults-sloppy", "false"), ("node-shards", "4")];
    let settings =
        load("", &flags, &[("DUNLIN_DEFAULTS_TIMEOUT", "250"), ("DUNLIN_CLUSTER_SECRET_FILE", "x,y")]).unwrap();
    assert_eq!(settings.node.seeds.len(), 2);
    assert_eq!(settings.node.shards.per_node(1), 4);
    assert_eq!(settings.defaults.timeout.as_millis(), 250);
    assert_eq!(settings.cluster.secret_file, [Path::new("x"), Path::new("y")]);
}

#[test]
fn compression_is_one_name_or_a_table_by_prefix() {
    use dunlin_store::{Compression, CompressionRules};
    let set = |text: &str| load(text, &[], &[]).unwrap().storage.compression;
    let for_all = |compression| CompressionRules::new([(b"".to_vec(), compression)]);
    assert_eq!(set(""), for_all(Compression::None));
    assert_eq!(set("[storage]\ncompression = \"zstd\""), for_all(Compression::Zstd));
    let by_prefix = CompressionRules::new([(b"".to_vec(), Compression::Lz4), (b"logs/".to_vec(), Compression::Zstd)]);
    assert_eq!(set("[storage]\ncompression = { \"\" = \"lz4\", \"logs/\" = \"zstd\" }"), by_prefix);
    assert_eq!(set("[storage.compression]\n\"logs/\" = \"zstd\"\n\"\" = \"lz4\""), by_prefix);
    let flags = [("storage-compression", "=lz4, logs/=zstd")];
    assert_eq!(load("", &flags, &[]).unwrap().storage.compression, by_prefix);
    for wrong in ["\"gzip\"", "{ a = \"gzip\" }", "{ a = 1 }", "[\"lz4\"]", "{}", "\"a=lz4,b\""] {
        assert_contains(
            &load_error(&format!("[storage]\ncompression = {wrong}")),
            &["storage.compression = ", "\"lz4\" or \"zstd\""],
        );
    }
}

#[test]
fn relative_paths_resolve_against_the_file_or_working_directory() {
    let settings = load("pid_file = \"run/pid\"", &[("tls-ca", "mine.pem")], &[]).unwrap();
    assert_eq!(settings.node.pid_file.as_deref(), Some(Path::new("/etc/dunlin/run/pid")));
    assert_eq!(settings.node.data_dir, Path::new("/etc/dunlin/data"));
    assert_eq!(settings.tls.ca, Path::new("mine.pem"));
}

#[test]
fn unknown_setting_error_has_location_and_valid_names() {
    assert_contains(
        &load_error("capcity = 2"),
        &["/etc/dunlin/node.toml:5:1:", "no setting capcity", "capacity", "data_dir"],
    );
    assert_contains(
        &load_error("[nodes]\nname = 1"),
        &["node.toml:5:2:", "unknown section nodes", "[node]", "[storage]"],
    );
    assert_contains(&file("name = 1").load().unwrap_err().to_string(), &["node.toml:1:1:", "unknown section name"]);
    assert_contains(&load_error("node"), &["node.toml:5:"]);
}

#[test]
fn invalid_value_error_has_location_and_allowed_values() {
    let cases = [
        ("shards = 0", "node.toml:5:10: node.shards = 0: expected a number from 1 to 64"),
        ("shards = -1", "node.shards = -1:"),
        ("shards = \"2\"", "node.shards = \"2\": expected a number"),
        ("http_address = \"localhost:1\"", "an IP address and a port"),
        ("seeds = [\"a\"]", "each a host and a port"),
        ("[tls]\nallow_insecure_http = 1", "node.toml:6:23: tls.allow_insecure_http = 1: expected true or false"),
        ("[storage]\nsegment_bytes = \"64XB\"", "a size from 1MiB to 1GiB"),
        ("[storage]\ndurability = \"maybe\"", "\"os\" or \"memory\""),
        ("[defaults]\nr = \"most\"", "\"quorum\""),
        ("[defaults]\ntimeout = 1.5", "defaults.timeout = 1.5: expected a duration from 1ms to 1m"),
        ("[log]\nlevel = { a = 1 }", "\"info\""),
    ];
    for (text, part) in cases {
        assert_contains(&load_error(text), &[part, "/etc/dunlin/node.toml:"]);
    }
}

#[test]
fn error_names_the_invalid_flag_or_variable() {
    assert_contains(&load("", &[("node-shards", "x")], &[]).unwrap_err(), &["flag --node-shards:", "1 to 64"]);
    assert_contains(
        &load("", &[], &[("DUNLIN_LOG_LEVEL", "x")]).unwrap_err(),
        &["environment variable DUNLIN_LOG_LEVEL:"],
    );
}

#[test]
fn all_errors_are_reported_together() {
    assert_contains(&load_error("shards = 0\nzones = 1\n[log]\nlevel = 1"), &[":5:", ":6:", ":8:"]);
}

#[test]
fn conflicting_values_are_rejected() {
    let cases = [
        ("http_address = \"0.0.0.0:80\"", "node.toml:5:16: node.http_address: 0.0.0.0:80 is not a loopback address"),
        ("peer_address = \"0.0.0.0:7400\"", "advertise_address"),
        ("peer_address = \"10.0.0.1:65535\"", "membership.address"),
        ("[membership]\naddress = \"127.0.0.1:7400\"", "two sockets"),
        ("[defaults]\nw = 4", "1 to 3 are allowed"),
    ];
    for (text, part) in cases {
        assert_contains(&load_error(text), &[part]);
    }
    let error = file("[cluster]\npartitions = 3").load().unwrap_err().to_string();
    assert_contains(
        &error,
        &[
            "node.toml:2:14: cluster.partitions: 3 is not a power of two",
            "node.name: is required",
            "cluster.id: is required",
        ],
    );
    assert!(load("http_address = \"0.0.0.0:80\"\n[tls]\nallow_insecure_http = true", &[], &[]).is_ok());
}

#[test]
fn misspelled_variable_is_reported() {
    let names = ["DUNLIN_NODE_NAM", "DUNLIN_URL", "DUNLIN_NODE_NAME", "PATH"];
    let variables = names.iter().map(|name| (name.to_string(), "x".into())).collect();
    assert_eq!(Sources { variables, ..Sources::default() }.unknown_variables(), ["DUNLIN_NODE_NAM"]);
}

#[test]
fn membership_port_defaults_to_peer_port_plus_one() {
    let settings = load("peer_address = \"10.0.0.1:7400\"\nadvertise_address = \"db1:7400\"", &[], &[]).unwrap();
    assert_eq!(settings.membership_address().unwrap().to_string(), "10.0.0.1:7401");
    assert_eq!(settings.advertised_address(), "db1:7400");
    assert_eq!(settings.advertised_membership_address().unwrap(), "db1:7401");
}

#[test]
fn wildcard_http_address_is_advertised_with_the_peer_host() {
    let advertised =
        |peers: &str, bound: &str| load(peers, &[], &[]).unwrap().advertised_http_address(bound.parse().unwrap());
    let named = "peer_address = \"0.0.0.0:7400\"\nadvertise_address = \"db1:7400\"";
    assert_eq!(advertised(named, "0.0.0.0:8101"), "db1:8101");
    assert_eq!(advertised(named, "10.0.0.1:8101"), "10.0.0.1:8101");
    assert_eq!(advertised("peer_address = \"[fd00::1]:7400\"", "[::]:8101"), "[fd00::1]:8101");
}

/// Runs the `dunlin` binary and returns its output.
fn dunlin(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_dunlin")).args(arguments).output().expect("the binary should start")
}

fn init(directory: &Path, more: &[&str]) -> Output {
    let directory = directory.to_str().expect("the temporary path should be UTF-8");
    dunlin(&[&["cluster", "init", "--dir", directory, "--partitions", "64"], more].concat())
}

fn stderr_with_status(output: &Output, status: i32) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(status), "{text}");
    text
}

const THREE_NODES: &[&str] =
    &["--nodes", "a=127.0.0.1:7400,b=127.0.0.1:7410,c=db3.example.org:7400", "--zones", "c=attic"];

#[test]
fn init_writes_node_files_with_private_permissions() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("cluster");
    let output = init(&directory, THREE_NODES);
    stderr_with_status(&output, 0);
    let mode = |path: &str| fs::metadata(directory.join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("ca-key.pem"), 0o600);
    let cluster = String::from_utf8(output.stdout).unwrap();
    let mut secrets = Vec::new();
    for name in ["a", "b", "c"] {
        let home = directory.join(name);
        let settings = Sources::of_process(&home.join("node.toml"), Vec::new()).unwrap().load().unwrap();
        assert_eq!(settings.node.name, name);
        assert_eq!(settings.cluster.id.to_string(), cluster.trim());
        assert_eq!(settings.node.seeds.len(), 2);
        for path in [&settings.tls.ca, &settings.tls.certificate] {
            assert!(fs::read_to_string(path).unwrap().starts_with("-----BEGIN CERTIFICATE-----"), "{}", path.display());
        }
        assert_eq!(settings.tls.key, home.join("key.pem"));
        assert_eq!((mode(&format!("{name}/key.pem")), mode(&format!("{name}/secret"))), (0o600, 0o600));
        assert_eq!(mode(name), 0o700);
        let genesis = fs::read_to_string(settings.node.data_dir.join("genesis")).unwrap();
        assert_eq!(genesis.trim(), cluster.trim());
        let layout: Layout = serde_json::from_str(&fs::read_to_string(&settings.cluster.layout_file).unwrap()).unwrap();
        assert_eq!(layout.cluster, settings.cluster.id);
        let node = layout.node_named(name).unwrap();
        assert_eq!(node.address, settings.advertised_address());
        assert_eq!(Some(&node.membership_address), settings.advertised_membership_address().as_ref());
        assert_eq!(node.zone, settings.node.zone);
        secrets.push(fs::read(&settings.cluster.secret_file[0]).unwrap());
    }
    assert_eq!(secrets[0].len(), 32);
    assert!(secrets.iter().all(|secret| *secret == secrets[0]));
}

#[test]
fn init_assigns_http_ports_per_host_and_wildcard_addresses_for_names() {
    let directory = tempfile::tempdir().unwrap();
    stderr_with_status(&init(directory.path(), THREE_NODES), 0);
    let settings = |name: &str| {
        let file = directory.path().join(name).join("node.toml");
        Sources::of_process(&file, Vec::new()).unwrap().load().unwrap()
    };
    assert_eq!(settings("a").node.http_address.port(), 8101);
    assert_eq!(settings("b").node.http_address.port(), 8102);
    assert_eq!(settings("c").node.http_address.port(), 8101);
    assert_eq!(settings("c").node.peer_address.to_string(), "0.0.0.0:7400");
    assert_eq!(settings("c").advertised_address(), "db3.example.org:7400");
}

#[test]
fn init_rejects_a_nonempty_directory() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("existing"), "data").unwrap();
    assert_contains(&stderr_with_status(&init(directory.path(), THREE_NODES), 1), &["is not empty"]);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn init_rejects_invalid_clusters() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("cluster");
    let cases: &[(&[&str], &str)] = &[
        (&["--nodes", "a=h:1,b=h:5"], "2 nodes cannot hold 3 replicas"),
        (&["--nodes", "a=h:7400,b=h:7401", "--replicas", "2"], "h:7401 is used by both a and b"),
        (&["--nodes", "a=h:1,a=h:5", "--replicas", "2"], "duplicate node name"),
        (&["--nodes", "../a=h:1"], "invalid node name"),
        (&["--nodes", "a=h"], "is not host:port"),
        (&["--nodes", "a=h:65535", "--replicas", "1"], "no port for membership"),
        (&["--nodes", "a=h:1", "--replicas", "1", "--zones", "b=x"], "--zones names b"),
        (&["--nodes", "a=h:1", "--replicas", "1", "--partitions", "3"], "a power of two"),
    ];
    for (arguments, part) in cases {
        let directory = directory.to_str().unwrap();
        let output = dunlin(&[&["cluster", "init", "--dir", directory], *arguments].concat());
        assert_contains(&stderr_with_status(&output, 2), &[part]);
        assert!(!Path::new(directory).exists(), "{arguments:?} left files behind");
    }
}

#[test]
fn a_reissued_certificate_replaces_the_old_one() {
    let directory = tempfile::tempdir().unwrap();
    stderr_with_status(&init(directory.path(), THREE_NODES), 0);
    let read = |name: &str| fs::read_to_string(directory.path().join("b").join(name)).unwrap();
    let before = (read("certificate.pem"), read("key.pem"));
    stderr_with_status(&dunlin(&["certs", "issue", "--dir", directory.path().to_str().unwrap(), "--node", "b"]), 0);
    let after = (read("certificate.pem"), read("key.pem"));
    assert!(before.0 != after.0 && before.1 != after.1);
    let key = fs::metadata(directory.path().join("b/key.pem")).unwrap();
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
}

#[test]
fn setup_commands_support_json_output() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().to_str().unwrap();
    let json_output = |output: Output| -> serde_json::Value {
        stderr_with_status(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let created = json_output(init(directory.path(), &[THREE_NODES, &["--json"]].concat()));
    let layout: Layout =
        serde_json::from_str(&fs::read_to_string(directory.path().join("layout.json")).unwrap()).unwrap();
    assert_eq!(created["cluster"], layout.cluster.to_string());
    assert_eq!(
        (&created["nodes"][2]["name"], &created["nodes"][2]["peer_address"]),
        (&"c".into(), &"db3.example.org:7400".into())
    );
    let invited = json_output(dunlin(&["cluster", "invite", "--dir", home, "--expires", "10m", "--json"]));
    assert!(invited["issuer"] == "a" && invited["valid_seconds"] == 600 && invited["ticket"].is_string(), "{invited}");
    for (kind, subject) in [("issue", ["--node", "b"]), ("client", ["--user", "ada"])] {
        let issued = json_output(dunlin(&[&["certs", kind, "--dir", home, "--json"][..], &subject].concat()));
        let key = fs::read_to_string(issued["key"].as_str().unwrap()).unwrap();
        assert!(issued["name"] == subject[1] && key.contains("PRIVATE KEY"), "{issued}");
    }
    let data = directory.path().join("b/data");
    let inspected = json_output(dunlin(&["inspect", data.to_str().unwrap(), "--json"]));
    assert_eq!((&inspected["corrupt"], &inspected["opening"]["actor"]), (&false.into(), &"new".into()));
}

#[test]
fn serve_exits_if_the_membership_port_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = &["--nodes", "a=127.0.0.1:7400", "--replicas", "1"];
    stderr_with_status(&init(directory.path(), nodes), 0);
    let occupied = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken = occupied.local_addr().unwrap().to_string();
    let config = directory.path().join("a/node.toml");
    let free = "127.0.0.1:0";
    let addresses = ["--node-peer-address", free, "--node-http-address", free, "--membership-address", &taken];
    let output = dunlin(&[&["serve", "--config", config.to_str().unwrap()], &addresses[..]].concat());
    assert_contains(&stderr_with_status(&output, 2), &["membership address", &taken, "cannot listen there"]);
}

#[test]
fn serve_reports_invalid_settings_and_exits_with_status_2() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    fs::write(&file, "[node]\nnaem = \"a\"\n").unwrap();
    let file = file.to_str().unwrap();
    assert_contains(
        &stderr_with_status(&dunlin(&["serve", "--config", file]), 2),
        &["node.toml:2:1:", "no setting naem", "data_dir"],
    );
    fs::write(file, REQUIRED).unwrap();
    let output = dunlin(&["serve", "--config", file, "--node-http-address", "0.0.0.0:80"]);
    assert_contains(&stderr_with_status(&output, 2), &["flag --node-http-address:", "tls.allow_insecure_http"]);
    assert_contains(
        &stderr_with_status(&dunlin(&["serve", "--config", "/nowhere/node.toml"]), 2),
        &["cannot read /nowhere/node.toml"],
    );
}
