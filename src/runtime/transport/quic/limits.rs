//! Size limits and timeouts of the transport.

use dunlin_model::base::limits::{MAX_SIBLINGS, MAX_VERSION_OVERHEAD_BYTES};
use std::time::Duration;

/// Returns the maximum frame size for a given limit on inline values, capped at `u32::MAX`. A frame must hold a
/// whole object: the maximum number of siblings plus [`FRAME_OVERHEAD_BYTES`].
pub const fn max_frame_bytes(max_value_bytes: usize) -> usize {
    let whole = max_value_bytes.saturating_mul(MAX_SIBLINGS).saturating_add(FRAME_OVERHEAD_BYTES);
    if whole > u32::MAX as usize { u32::MAX as usize } else { whole }
}

/// Allowance in a frame for the key, contexts and metadata: 64 KiB per sibling.
pub const FRAME_OVERHEAD_BYTES: usize = MAX_SIBLINGS * MAX_VERSION_OVERHEAD_BYTES;

/// Longer frames do not use the foreground stream. This size is about 50 packets, or 0.5 ms at 1 Gbit/s.
pub const MAX_SMALL_FRAME_BYTES: usize = 64 << 10;

/// Size of the foreground send queue per peer, more than two cores produce in a second.
pub const FOREGROUND_QUEUE_BYTES: usize = 16 << 20;

/// Size of the send queue for large frames per peer. An empty queue also accepts one larger frame.
pub const LARGE_QUEUE_BYTES: usize = 32 << 20;

/// For one in this many writes, the stream for large frames shares the link equally with the bulk stream. Clients that
/// saturate a link with large values would otherwise stop all uploads and repairs.
pub const WRITES_PER_SHARED_WRITE: usize = 8;

/// Interval at which the receiver of a continuously busy bulk stream reports its progress.
pub const BULK_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Size of the bulk send queue per peer. An empty queue also accepts one larger frame.
pub const BULK_QUEUE_BYTES: usize = 32 << 20;

/// Overhead charged per queued frame, so that many tiny frames also fill a queue.
pub const QUEUED_FRAME_BYTES: usize = 64;

/// A shard queues its buffered frames before the end of its turn once those for one peer have this size.
/// Larger frames are not buffered.
pub const SEND_BATCH_BYTES: usize = 8 << 10;

/// Maximum bytes per stream write, about one congestion window.
pub const WRITE_BYTES: usize = 256 << 10;

/// Maximum bytes read from a stream before they are decoded and delivered as one batch.
pub const READ_BYTES: usize = 128 << 10;

/// Maximum messages preallocated per batch. A 4-byte header would otherwise make the reader reserve hundreds of bytes.
pub const MAX_RESERVED_MESSAGES: usize = 256;

/// Encoder and decoder buffers that have grown beyond this size are freed once they are empty.
pub const RETAINED_BUFFER_BYTES: usize = 1 << 20;

/// Maximum batches queued per shard. Readers then pause, and QUIC flow control slows down the senders.
pub const RECEIVED_BATCHES: usize = 256;

/// Maximum bytes of foreground messages that are received but not yet handled. Small and large frames each have this budget.
pub const FOREGROUND_RECEIVED_BYTES: usize = 32 << 20;

/// Maximum bytes of bulk messages that are received but not yet handled. The budget is separate so that bulk traffic
/// cannot block foreground traffic.
pub const BULK_RECEIVED_BYTES: usize = 64 << 20;

/// Flow control window of a stream. 4 MiB allows 3 Gbit/s at a round-trip time of 10 ms.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// Number of streams that the dialing side of a data connection opens.
pub const DATA_STREAMS: u32 = 3;

/// Flow control window of a stream of a shard connection. It is smaller because a peer can have one for each shard.
pub const SHARD_STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The period over which a shard counts its messages to each peer.
pub const SHARD_LOAD_PERIOD: Duration = Duration::from_secs(4);

/// A shard opens its own connection to a peer after this many messages in one period. An idle shard sends far fewer.
pub const SHARD_BUSY_MESSAGES: u32 = 32;

/// A shard closes its own connection after a period with at most this many messages.
pub const SHARD_IDLE_MESSAGES: u32 = 12;

/// Maximum concurrent dials of one shard, so that a sudden load on a large cluster stays within [`MAX_HANDSHAKES`].
pub const MAX_SHARD_DIALS: usize = 1;

/// How long a shard keeps to the shared connection after a failed dial.
pub const SHARD_REDIAL_DELAY: Duration = Duration::from_secs(10);

/// A peer whose shortest round-trip time is at most this is considered to be on the local network.
pub const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(5);

/// Size of the UDP send and receive buffers, enough for a burst from 64 peers. The kernel may lower it.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// Upper bound for MTU discovery on the data endpoint.
///
/// It must not exceed 6,550: quinn sends ten datagrams per system call, and silently loses all of them if they total
/// more than 64 KiB. quinn allocates 2,048 times this size for receiving, of which it touches 2 MiB.
pub const MAX_UDP_PAYLOAD_BYTES: u16 = 6_500;

/// Maximum concurrent handshakes, each of which costs about 1 ms of CPU. A further one cancels the oldest.
pub const MAX_HANDSHAKES: usize = 128;

/// With this many handshakes in progress, a client must first validate its address with a QUIC Retry.
pub const RETRY_FROM_HANDSHAKES: usize = 32;

/// Timeout for resolving a host name. It lets the resolver fall back to another name server, which takes five seconds.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for each step of establishing a connection: handshake and hello.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Idle timeout of data connections, about as long as the failure detector needs to mark a node down.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Idle timeout of detector connections, which have no keep-alives. It is long enough to survive a process pause,
/// because a handshake costs more than a minute of pings. Failure detection does not depend on it.
pub const DETECTOR_IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Keep-alive interval of data connections.
pub const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// How long a peer's connection may stay silent before a connection from another address replaces it. It exceeds the
/// keep-alive interval, and ends before the new connection's dialer stops waiting for the hello.
pub const DUPLICATE_CHECK_TIME: Duration = Duration::from_millis(1500);

/// Interval at which the older connection is checked for signs of life during [`DUPLICATE_CHECK_TIME`].
pub const DUPLICATE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a starting process keeps dialing its own address in the layout, in case another process is paused there.
pub const DUPLICATE_SEARCH_TIME: Duration = Duration::from_secs(120);

/// After this long without an acknowledgement, the path is considered interrupted rather than congested. It exceeds any
/// round-trip time on Earth.
pub const TRICKLE_AFTER: Duration = Duration::from_millis(300);

/// On an interrupted path, one extra datagram may be sent per interval until the idle timeout. That is 30 kB/s on
/// Ethernet.
pub const TRICKLE_INTERVAL: Duration = Duration::from_millis(50);

/// Packets that a peer may receive on a data connection before it must acknowledge them (QUIC default: 1). Each
/// acknowledgement costs a datagram and wakes the sender.
pub const MAX_UNACKNOWLEDGED_PACKETS: u32 = 7;

/// Maximum acknowledgement delay (QUIC default: 25 ms). It adds to the time needed to detect the loss of a final
/// packet. At 2 ms, the timers cost a busy node more than the saved datagrams.
pub const MAX_ACK_DELAY: Duration = Duration::from_millis(5);

/// Initial round-trip estimate (QUIC default: 333 ms). A lost first packet is retransmitted after three times this
/// value.
pub const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(100);

/// A dial older than this is restarted when the peer shows signs of life. It allows for three round trips of 100 ms.
pub const STALE_DIAL: Duration = Duration::from_millis(300);

/// Delay before the first redial.
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Maximum delay between dials. Dialing never stops, so connections recover after a network partition of any length.
pub const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A connection that lasts this long resets the backoff.
pub const STABLE_CONNECTION_AGE: Duration = Duration::from_secs(5);

/// Maximum addresses tried per dial if a host name resolves to several.
pub const MAX_ADDRESSES_PER_DIAL: usize = 4;

/// Delay between the attempts for the addresses of one host name. All attempts start before [`STALE_DIAL`].
pub const DIAL_STAGGER: Duration = Duration::from_millis(75);

/// How long closing an endpoint waits for peers to be notified.
pub const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
