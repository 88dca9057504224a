//! The definition of every setting: its type, default, bounds, description and tuning advice.

use super::spec::{Bounds, SettingSpec, settings};
use super::value::{Setting, Values};
use super::{AllowedOrigin, HostPattern, HostPort, LogFormat, LogLevel, ShardCount, Size};
use dunlin_api::Consistency;
use dunlin_core::membership::{DetectorConfig, MAX_NAME_BYTES, MAX_ZONE_BYTES};
use dunlin_core::node::NodeConfig;
use dunlin_core::replication::{Options, Quorum, Sloppiness};
use dunlin_model::base::ClusterId;
use dunlin_model::base::limits::{MAX_OPEN_COMMANDS, MAX_TIMEOUT_MS};
use dunlin_model::ring::{MAX_REPLICAS, Partitioning};
use dunlin_store::{CompressionRules, Durability};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of compression rules. They are searched for every record written.
const MAX_COMPRESSION_RULES: u64 = 64;

settings! {
    /// The node's identity, data directory and listen addresses.
    node: Node {
        /// The node's name, which is unique in the cluster. Up to 64 letters, digits, `-`, `_` and `.`, starting with a
        /// letter or digit. A node that creates or joins a cluster defaults to node1, node2 and so on.
        name: String = "", Bounds::between(0, MAX_NAME_BYTES as u64);
        "Do not change it after the node has joined."
        /// The data directory. The node locks it for exclusive use. Without a configuration file, the default is
        /// dunlin-data.
        data_dir: PathBuf = "data", Bounds::NONE;
        "Set it to keep the data on a dedicated disk."
        /// The address of the HTTP API. With port 0 the kernel chooses a port. [::] accepts IPv6 and IPv4, and
        /// 0.0.0.0 only IPv4.
        http_address: SocketAddr = "127.0.0.1:8101", Bounds::NONE;
        "Change it to accept clients from other machines, and set tls.http_certificate."
        /// The address for QUIC (UDP) traffic from other nodes. Both 0.0.0.0 and [::] accept IPv4 and IPv6.
        peer_address: SocketAddr = "127.0.0.1:7400", Bounds::NONE;
        "Change it to accept peers from other machines."
        /// The address that other nodes use to reach this node. Its host is also advertised to clients if http_address
        /// is 0.0.0.0 or [::]. Defaults to peer_address.
        advertise_address: Option<HostPort> = "", Bounds::NONE;
        "Set it if peer_address is 0.0.0.0 or [::], or behind NAT."
        /// Further host names by which clients may address this node while authentication is off. IP
        /// addresses, localhost, the node's name, the host of advertise_address and the names in tls.http_certificate
        /// are always accepted. Other names are refused (403) to prevent DNS rebinding.
        allowed_hosts: Vec<HostPattern> = "", Bounds::between(0, 64);
        "Set it if clients without credentials use a proxy, a load balancer or a DNS alias."
        /// The origins of the web pages that may use the API from a browser (CORS). While authentication is
        /// off, these pages have full access, and * gives it to every website.
        allowed_origins: Vec<AllowedOrigin> = "", Bounds::between(0, 64);
        "Set it if a web application calls the node directly."
        /// The node's failure domain, such as a rack or region. Nodes with the same value are in the same zone.
        zone: String = "", Bounds::between(0, MAX_ZONE_BYTES as u64);
        "Set it if the cluster spans several failure domains. Replicas are spread across zones first."
        /// The relative weight of this node's share of the data. A new node with 0 is a gateway: `dunlin cluster apply`
        /// does not add it to the layout.
        capacity: u32 = "1", Bounds::between(0, 1_000_000);
        "Set it if disks differ in size, for example to the size in GiB."
        /// Membership addresses of some other nodes. They are retried until they respond.
        seeds: Vec<HostPort> = "", Bounds::between(0, 64);
        "Set it if all other nodes changed their addresses while this node was down."
        /// The number of shards. Each shard handles part of the partitions on its own thread. With auto, there are
        /// three for every four available cores, and at most one for every 128 MiB of a memory limit.
        shards: ShardCount = "auto", Bounds::between(1, 64);
        "Lower it if the node shares its cores, and raise it if a benchmark shows a gain."
        /// The file to write the process id to. It is removed on a clean shutdown. Empty disables it.
        pid_file: Option<PathBuf> = "", Bounds::NONE;
        "Set it if a service manager or script needs it."
    }

    /// Settings that are shared by all nodes of the cluster.
    cluster: Cluster {
        /// The cluster id. Nodes of other clusters are refused.
        id: ClusterId = "00000000000000000000000000000000", Bounds::NONE;
        "Never change it."
        /// Whether a node with an empty data directory, and without an id or a ticket, offers to create a cluster if it
        /// runs at a terminal. Otherwise only `dunlin serve --init` creates one.
        auto_create: bool = "true", Bounds::NONE;
        "Disable it if the node gets a terminal that nobody watches. The image does."
        /// The number of partitions of the key space, a power of two. It must match the layout.
        partitions: u32 = "1024", Bounds::between(1, Partitioning::MAX_COUNT as u64);
        "Choose it before creating the cluster: at least ten per node at the largest planned size."
        /// The replication factor (N). A cluster with fewer nodes stores one replica on each.
        replicas: u32 = "3", Bounds::between(1, MAX_REPLICAS as u64);
        "Choose it before creating the cluster. Afterwards it can only be changed by a layout change."
        /// With strong, all keys become strongly consistent as soon as all nodes of the new cluster are up. With eventual,
        /// only the keys in strong namespaces are.
        consistency: Consistency = "eventual", Bounds::NONE;
        "Choose it before creating the cluster. Strong keys cannot become eventual again."
        /// The initial layout. It is used only if the data directory is empty.
        layout_file: PathBuf = "layout.json", Bounds::NONE;
        "Rarely needs changing."
        /// Files with the 32-byte secret that signs context tokens, identical on all nodes. With two files, both are
        /// accepted, and the first one that all nodes have signs new tokens.
        secret_file: Vec<PathBuf> = "secret", Bounds::between(1, 2);
        "Rarely needs changing. `dunlin cluster rotate` derives a new secret without changing the files."
    }

    /// Defaults for requests that do not set these options.
    defaults: Defaults {
        /// The number of replicas that a read waits for (R). A write without a context first reads from as many.
        r: Quorum = "quorum", Bounds::between(1, MAX_REPLICAS as u64);
        "one is fastest, but reads may miss the latest write, and plain writes may not replace it. Read-your-writes requires r + w > replicas."
        /// The number of durable copies that a write waits for (W).
        w: Quorum = "quorum", Bounds::between(1, MAX_REPLICAS as u64);
        "With one, losing a single disk can lose writes. With all, every replica must be up."
        /// Whether fallback nodes may replace unreachable replicas in a quorum (sloppy quorum).
        sloppy: Sloppiness = "false", Bounds::NONE;
        "Set it to true to serve keys that lack a majority. Reads can then miss acknowledged writes, and deleted keys can return."
        /// The request timeout.
        timeout: Duration = "2s", Bounds::between(1, MAX_TIMEOUT_MS);
        "Raise it for distant clients or large values."
    }

    /// The log that stores the keys and values.
    storage: Storage {
        /// When a write is acknowledged: after fdatasync (fsync), once the operating system has it (os), or once it is in
        /// the node's memory (memory). With memory, keys and values never reach the disk, and all nodes must use it.
        durability: Durability = "fsync", Bounds::NONE;
        "Use os only for data that may be lost in a power failure, and memory for data that may be lost when several \
         nodes restart at once."
        /// With durability memory, puts are refused (507) when the data on this node reaches this size. Garbage and
        /// caches take up to half as much again.
        max_memory_bytes: Size = "1GiB", Bounds::between(1 << 20, 1 << 44);
        "Set it to at most half of the memory that the node may use, and to the same value on nodes of equal capacity."
        /// The size of a log segment, limited to a quarter of `reserve_bytes`. Segments shrink when space is low. A
        /// larger record gets a segment big enough to hold it.
        segment_bytes: Size = "64MiB", Bounds::between(1 << 20, 1 << 30);
        "Lower it on small disks, because space is reclaimed one segment at a time."
        /// The compression algorithm for records: lz4 is fast, and zstd compresses better. A record is stored
        /// compressed only if that saves at least an eighth. The longest matching prefix applies, and a namespace's
        /// compression overrides this setting.
        compression: CompressionRules = "none", Bounds::between(1, MAX_COMPRESSION_RULES);
        "Enable it if values compress well and disk space is scarcer than CPU. Existing records are converted \
         as they are compacted."
        /// Key files for encryption at rest, each with 32 raw bytes or 64 hexadecimal digits and readable only by the
        /// node. With two files, the first is the current key and the second the previous one. If empty, data is
        /// encrypted only if DUNLIN_STORAGE_ENCRYPTION_KEY holds one or two hexadecimal keys.
        encryption_key_file: Vec<PathBuf> = "", Bounds::between(0, 2);
        "Set it to encrypt data; existing records are converted as they are compacted. See \
         docs/guide/security.md for key rotation. Losing the key loses the data."
        /// Lets a node without an encryption key receive the data of a cluster that uses encryption at rest.
        allow_unencrypted: bool = "false", Bounds::NONE;
        "Enable it only to turn encryption off, or if this node's disk is encrypted by other means."
        /// The maximum compaction rate in bytes per second. While clients are active, compaction runs only as fast as
        /// necessary. The limit does not apply when space is low. 0 disables compaction, so space is never reclaimed.
        compaction: Size = "32MiB", Bounds::between(0, 1 << 40);
        "Raise it if space is reclaimed more slowly than it is used. Lower it on slow disks."
        /// How long the chunks of a large value are kept after it was overwritten or deleted, unless a node is full. A
        /// download that is still running then is cut off.
        chunk_grace: Duration = "10m", Bounds::between(0, 7 * 86_400_000);
        "Raise it if slow clients download values that change often. Lower it to reclaim space sooner."
        /// The maximum scrub rate in bytes per second. With 0, corruption is detected only when a record is read.
        scrub: Size = "8MiB", Bounds::between(0, 1 << 40);
        "Raise it to shorten a full pass. 8MiB verifies 0.7 TB per day."
        /// Memory for caching frequently read records and recent key versions. With 0, every read costs a system call,
        /// but can still be served from the page cache.
        cache_bytes: Size = "24MiB", Bounds::between(0, 1 << 40);
        "Raise it if a few keys get most reads. Watch dunlin_cache_hits_total."
        /// Puts are refused (507) when free disk space falls below this size, and accepted again once it is an eighth
        /// above. Deletes and compaction continue.
        reserve_bytes: Size = "256MiB", Bounds::between(0, 1 << 40);
        "Keep it at four segments or more. Raise it if other programs write to the same disk."
    }

    /// Membership and failure detection (SWIM).
    membership: Membership {
        /// The UDP address for membership traffic. Defaults to peer_address with the next port.
        address: Option<SocketAddr> = "", Bounds::NONE;
        "Set it if that port is in use."
        /// A neighbor is pinged after being silent for this long, or somewhat longer in clusters of more than four
        /// nodes. The ping and suspicion timeouts, the retry delays and the full sync interval are proportional to it.
        probe_interval: Duration = "500ms", Bounds::between(10, 60_000);
        "Raise it if round trips take more than 50 ms. Failures are then detected later, with fewer false positives."
    }

    /// Anti-entropy, hinted handoff and bootstrapping.
    repair: Repair {
        /// The interval between anti-entropy rounds.
        anti_entropy_interval: Duration = "1s", Bounds::between(10, 3_600_000);
        "Raise it to reduce network traffic. Replicas then take longer to converge after a failure."
        /// An upper bound in bytes per second for the data that this node copies by bootstrap, anti-entropy and hinted
        /// handoff together, or 0 for none. With or without it, the rate adapts to client latency.
        bootstrap_rate: Size = "0", Bounds::between(0, 1 << 40);
        "Set it only to protect a network or disk that other services share. Each key counts as 4 KiB in addition to \
         its size."
        /// The maximum size of the hints stored for other nodes, counting 400 bytes of memory per hint. At the limit,
        /// writes use another fallback node.
        hint_bytes: Size = "256MiB", Bounds::between(0, 1 << 40);
        "Raise it to cover longer outages under heavy load. Hints are stored on disk, and their keys in memory."
    }

    /// Limits on client requests.
    limits: Limits {
        /// The maximum size of a value. Values above 1 MiB are streamed and stored in chunks. Must be the same on all
        /// nodes.
        max_value_bytes: Size = "5GiB", Bounds::between(1 << 10, 1 << 40);
        "Keep it well below the free space of a node, because each replica stores a value whole."
        /// The maximum number of client connections. At the limit, a new connection displaces an idle or slow one. The
        /// node lowers this limit if the open file limit is too low for it.
        max_connections: u32 = "10240", Bounds::between(1, 1_000_000);
        "Raise it together with the open file limit (ulimit -n)."
        /// The maximum number of requests that each shard works on at once. Further requests are queued for up to half
        /// their timeout and then refused (503).
        max_requests_in_flight: u32 = "256", Bounds::between(1, MAX_OPEN_COMMANDS as u64);
        "A shard completes at most this many requests per round trip, so distant zones raise the limit up to 16 times."
        /// The maximum total size of the request bodies held in memory. Requests beyond it are refused (503). One value
        /// or one batch always fits.
        max_buffered_body_bytes: Size = "256MiB", Bounds::between(1 << 20, 1 << 40);
        "Lower it on machines with little memory. Raise it for many concurrent large values."
        /// The total size of the responses that may wait in memory for their clients to read. Above it, connections
        /// that have read nothing for a second are closed, and above twice this size the slowest others too. The values
        /// of the batches in progress have a separate budget of the same size.
        max_buffered_response_bytes: Size = "256MiB", Bounds::between(64 << 20, 1 << 40);
        "Lower it on machines with little memory. Raise it for many concurrent downloads of large values."
        /// The maximum number of listing pages that are built at once, each of which may hold 40 MiB of values. Further
        /// listings wait for up to their timeout and are then refused (503). A listing that is waiting for its client
        /// does not count. Listings within one partition key have a second limit of this size. Both limits apply once for
        /// every four shards, rounded up.
        max_listings: u32 = "16", Bounds::between(1, 10_000);
        "Raise it if many clients list keys at once and there is enough memory."
        /// The size of the log of changed keys for watches and backups, and of each copy that this node keeps of such a
        /// log. With its index, a log takes about a third more memory.
        change_log_bytes: Size = "4MiB", Bounds::between(64 << 10, 4 << 20);
        "Lower it to save memory. Slow watchers are then reset sooner, and backups under load may fail."
        /// The time limit for a client to send the request headers. It is also the idle timeout between requests.
        header_timeout: Duration = "30s", Bounds::between(10, 3_600_000);
        "Raise it if a proxy keeps idle connections open for longer."
        /// The time limit for a client to send each 16 KiB of a request body.
        body_timeout: Duration = "30s", Bounds::between(10, 3_600_000);
        "Raise it for large values on slow networks."
        /// The time limit for a client to read a response.
        write_timeout: Duration = "30s", Bounds::between(10, 3_600_000);
        "Raise it for large values on slow networks."
        /// How long a node keeps serving after SIGTERM or SIGINT while /readyz returns 503. A second signal skips the
        /// period, and 0 disables it.
        drain_period: Duration = "5s", Bounds::between(0, 3_600_000);
        "Raise it if a load balancer needs longer to notice that a node is not ready."
        /// How long a stopping node waits for its open transactions after the drain period, and then again for the
        /// requests in flight.
        shutdown_timeout: Duration = "20s", Bounds::between(10, 3_600_000);
        "Raise it for long transactions or transfers, together with the stop timeout of the service manager."
    }

    /// TLS between nodes and for clients.
    tls: Tls {
        /// The certificate of the cluster's certificate authority (PEM).
        ca: PathBuf = "ca.pem", Bounds::NONE;
        "Rarely needs changing."
        /// This node's certificate for connections between nodes (PEM).
        certificate: PathBuf = "certificate.pem", Bounds::NONE;
        "Rarely needs changing. `dunlin certs issue` replaces the file."
        /// The private key of that certificate (PEM). Only the node should be able to read it.
        key: PathBuf = "key.pem", Bounds::NONE;
        "Set it to keep the key on a separate file system."
        /// The private key of the certificate authority (PEM). If set, this node admits new nodes that present a join
        /// ticket.
        authority_key: Option<PathBuf> = "", Bounds::NONE;
        "Set it to let another node admit new nodes. Anyone with this key can add nodes. `dunlin cluster init` \
         sets it on one node."
        /// Whether nodes that join through this node receive authority_key, so that they can admit nodes too. It is
        /// enabled in a cluster that `dunlin serve` created.
        share_authority_key: bool = "false", Bounds::NONE;
        "Disable it to keep the key on fewer machines. If all of them are lost, no node can join."
        /// Whether the node issues its own certificate with authority_key, instead of reading certificate and key. Such
        /// a node needs no ticket, and its id follows from its name.
        self_issued: bool = "false", Bounds::NONE;
        "`dunlin cluster init --shared` enables it, so that all nodes can use the same files."
        /// The certificate chain for HTTPS (PEM). Changes to the file take effect within seconds. If empty, the node
        /// serves plain HTTP.
        http_certificate: Option<PathBuf> = "", Bounds::NONE;
        "Set it before accepting clients from other machines."
        /// The private key for HTTPS (PEM). Only the node should be able to read it.
        http_key: Option<PathBuf> = "", Bounds::NONE;
        "Set it together with http_certificate."
        /// The certificate authorities for client certificates (PEM). A client certificate authenticates the user in
        /// its common name. If set, anonymous clients are refused. If empty, client certificates are not requested.
        http_client_ca: Option<PathBuf> = "", Bounds::NONE;
        "Set it to authenticate programs by certificate."
        /// Whether a non-loopback http_address requires http_certificate. Clients must authenticate there in either
        /// case.
        require_https: bool = "true", Bounds::NONE;
        "Disable it behind a proxy that provides TLS."
        /// Allows plain HTTP on a non-loopback address. It also allows anonymous access there while
        /// authentication is off.
        allow_insecure_http: bool = "false", Bounds::NONE;
        "Enable it only on a fully trusted network, or behind a proxy that provides TLS and authentication."
    }

    /// Logging to standard error.
    log: Log {
        /// The minimum severity of logged events.
        level: LogLevel = "info", Bounds::NONE;
        "Use debug to diagnose problems. trace slows the node down."
        /// The log format: human-readable text, or one JSON object per line.
        format: LogFormat = "text", Bounds::NONE;
        "Use json for log collectors."
        /// A request is logged as slow if its response has not started after this long.
        slow_request: Duration = "500ms", Bounds::between(1, 3_600_000);
        "Lower it to find the requests that miss a latency goal."
    }
}

impl Settings {
    /// Returns the core's configuration, with defaults for the values that depend on the store.
    pub fn node_config(&self) -> NodeConfig {
        NodeConfig { change_log_bytes: self.limits.change_log_bytes.0 as usize, ..self.repair.timings() }
    }

    /// Returns the membership listen address. Returns `None` if it would need port 65536, which validated settings
    /// never do.
    pub fn membership_address(&self) -> Option<SocketAddr> {
        let after = |mut address: SocketAddr| {
            let port = if address.port() == 0 { Some(0) } else { address.port().checked_add(1) };
            address.set_port(port?);
            Some(address)
        };
        self.membership.address.or_else(|| after(self.node.peer_address))
    }

    /// Returns the `host:port` at which peers reach this node's data endpoint.
    pub fn advertised_address(&self) -> String {
        self.node.advertise_address.as_ref().map_or_else(|| self.node.peer_address.to_string(), HostPort::to_string)
    }

    /// Returns the address at which clients reach this node, given the HTTP listener's address. A wildcard IP is
    /// replaced with the host advertised to peers.
    pub fn advertised_http_address(&self, bound: SocketAddr) -> String {
        if !bound.ip().is_unspecified() {
            return bound.to_string();
        }
        let advertised = self.node.advertise_address.as_ref().and_then(|advertised| advertised.with_port(bound.port()));
        match advertised {
            Some(address) => address.to_string(),
            None => SocketAddr::new(self.node.peer_address.ip(), bound.port()).to_string(),
        }
    }

    /// Returns the `host:port` at which peers reach this node's membership endpoint.
    pub fn advertised_membership_address(&self) -> Option<String> {
        let listens = self.membership_address()?;
        match &self.node.advertise_address {
            Some(advertised) => advertised.with_port(listens.port()).map(|address| address.to_string()),
            None => Some(listens.to_string()),
        }
    }
}

impl Defaults {
    /// Returns the default options for requests.
    pub fn options(&self) -> Options {
        let timeout_ms = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        Options { r: self.r, w: self.w, sloppiness: self.sloppy, timeout_ms, ..Options::default() }
    }
}

impl Membership {
    /// Returns the failure detector's configuration. `first_incarnation` must exceed that of all previous starts.
    pub fn detector(&self, first_incarnation: u64) -> DetectorConfig {
        let default = DetectorConfig::default();
        let scale = self.probe_interval.div_duration_f64(default.probe_interval);
        DetectorConfig {
            first_incarnation,
            probe_interval: self.probe_interval,
            ping_timeout: default.ping_timeout.mul_f64(scale),
            full_sync_interval: default.full_sync_interval.mul_f64(scale),
            retry_base: default.retry_base.mul_f64(scale),
            retry_cap: default.retry_cap.mul_f64(scale),
            ..default
        }
    }
}

impl Repair {
    /// Returns the core's configuration, with defaults for the values that are not in this section.
    pub fn timings(&self) -> NodeConfig {
        NodeConfig {
            anti_entropy_interval: self.anti_entropy_interval,
            max_transfer_rate: Some(self.bootstrap_rate.0).filter(|rate| *rate > 0),
            hint_bytes: self.hint_bytes.0,
            ..NodeConfig::default()
        }
    }
}
