//! Every limit in the core, with its rationale. Nothing is allocated based on a size that a peer
//! claims, and anything without a natural bound gets one here. Limits that depend on the machine
//! are in [`Memory`].

mod memory;

pub use memory::Memory;

/// The log target of [`crate::limit_reached`].
pub const LOG_TARGET: &str = "weir::limit";

/// The priority of the records that a sink, a query or a downlink has not read. It is below that of
/// any mirror, so a full log deletes them first.
pub const SINK_PRIORITY: i32 = -101;

/// Logs that a limit was reached: which one, what that means for clients, and what to do.
///
/// Call it every time. The gateway's logger writes one line a minute for each call site, so callers
/// need neither a clock nor state.
#[macro_export]
macro_rules! limit_reached {
    ($($message:tt)+) => {
        log::warn!(target: $crate::limits::LOG_TARGET, $($message)+)
    };
}

/// Maximum size of a request or response frame: four times the largest batch. Kafka's
/// `socket.request.max.bytes` is 100 MiB, too much for a gateway with 512 MB.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Maximum memory for the arrays of one decoded message. The frame size is a weak bound, because an
/// empty string is one byte on the wire and 24 in memory. 10,000 partitions need about 1 MB.
pub const DECODED_BYTES_MAX: usize = 16 << 20;

/// The largest record batch that any topic may allow: the 4 MiB slot of a log of up to 8 GiB, less
/// 16 KiB for its header and footer. It is the same on all gateways of a site, because each must be
/// able to replicate the others' partitions.
pub const MESSAGE_BYTES_MAX: i32 = (4 << 20) - (16 << 10);

/// Maximum size of a batch that the gateway must decompress: four times the largest batch. A small
/// malicious batch can expand to gigabytes.
pub const UNPACKED_BYTES_MAX: usize = 16 << 20;

/// Maximum decompressed size as a multiple of the topic's `max.message.bytes`.
pub const UNPACKED_RATIO_MAX: usize = 100;

/// Batches that are compressed or decompressed concurrently. The driver does this on its two reader
/// threads, and one must stay free for reads.
pub const CODECS_IN_FLIGHT_MAX: usize = 1;

/// Rejected records that are listed in the response for one batch. Kafka lists all of them, but a
/// batch can have 250,000.
pub const RECORD_ERRORS_MAX: usize = 1_000;

/// Timestamp searches that read concurrently. Each holds up to one batch in memory.
pub const SEARCHES_READING_MAX: usize = 4;

/// Requests in flight on one connection before its socket is no longer read. Most clients have one
/// to five; `franz-go` and pipelining tools have a few more.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 32;

/// Producers tracked for each partition, about 300 bytes each. The least recently active is evicted
/// first. See also [`Memory::producers`]. Kafka evicts by age only.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 1_000;

/// Recent batches of each producer that are checked for duplicates: Kafka's
/// `ProducerStateEntry.NUM_BATCHES_TO_RETAIN`, which bounds
/// `max.in.flight.requests.per.connection`.
pub const PRODUCER_BATCHES_CHECKED: usize = 5;
/// Batches tracked for each producer: the unacknowledged ones, which may be truncated, and the last
/// acknowledged one.
pub const PRODUCER_BATCHES_KEPT: usize = PRODUCER_BATCHES_CHECKED + 1;

/// Aborted transactions tracked for one partition's `read_committed` consumers, 32 bytes each. At
/// the limit, new transactions are rejected until retention or compaction removes some. Kafka keeps
/// them on disk and has no limit.
pub const ABORTED_TRANSACTIONS_MAX: usize = 200_000;

/// Clients whose quota usage is tracked, about 150 bytes each. At the limit, the client with the
/// least debt is evicted. Kafka evicts after an idle hour and has no limit.
pub const QUOTA_CLIENTS_MAX: usize = 2_000;

/// Entities that have client quotas: all of them are in the metadata and in its snapshots.
pub const QUOTA_ENTITIES_MAX: usize = 1_000;

/// Password users of a site, about 500 bytes each.
pub const USERS_MAX: usize = 1_000;

/// Bytes of a user's name.
pub const USER_NAME_BYTES_MAX: usize = 256;

/// ACLs of a site, about 200 bytes each and as much again in indexes.
pub const ACLS_MAX: usize = 10_000;

/// Bytes of the names in one ACL. All ACLs must fit in a snapshot.
pub const ACL_BYTES_MAX: usize = 1_024;

/// Addresses and users whose failed logins are tracked, about 100 bytes each. At the limit, the
/// older half is evicted.
pub const LOGIN_FAILURES_MAX: usize = 1_000;

/// Maximum request size, in any protocol, for a client that still needs to log in. A SCRAM message
/// has a few hundred bytes.
pub const BEFORE_LOGIN_BYTES_MAX: usize = 16 << 10;

/// Connections from one address that still need to log in. A client opens two or three at a time.
pub const PENDING_LOGINS_MAX: u32 = 20;

/// Bytes of a topic name. This is Kafka's limit, which comes from file name lengths.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Partitions of one node. Kafka has no bound; here each costs about 1 KiB of memory.
pub const PARTITIONS_MAX: usize = 10_000;

/// Gateways of one cluster, witnesses included.
pub const BROKERS_MAX: usize = 32;

/// Partitions moved back to their preferred leaders in one round: Kafka's
/// `MAX_ELECTIONS_PER_IMBALANCE`.
pub const PREFERRED_ELECTIONS_MAX: usize = 1_000;

/// Replicas of one partition: a site has three to nine gateways.
pub const REPLICAS_MAX: usize = 9;

/// Groups with configs of their own: all of them are in the metadata and in its snapshots.
pub const GROUP_CONFIGS_MAX: usize = 1_000;

/// Members of one group: Kafka's `group.max.size`, which is unlimited there.
pub const GROUP_MEMBERS_MAX: usize = 500;

/// Bytes that one member may add to its group: its ids and the metadata of all its protocols. Kafka
/// Streams with a hundred tasks needs about 20 KiB.
pub const GROUP_MEMBER_BYTES_MAX: usize = 256 << 10;

/// Bytes of a group's record in `__consumer_offsets`, which must fit in one batch.
pub const GROUP_RECORD_BYTES_MAX: usize = 1 << 20;

/// Committed offsets of all groups together. See also [`Memory::offsets_bytes`].
pub const GROUP_OFFSETS_MAX: usize = 100_000;

/// Characters of metadata stored with a committed offset: Kafka's `offset.metadata.max.bytes`.
pub const OFFSET_METADATA_MAX: usize = 4_096;

/// Bytes of records that are appended to `__consumer_offsets` as one batch.
pub const GROUP_APPEND_BYTES_MAX: usize = 256 << 10;

/// Partitions of `__consumer_offsets` when it is created. Kafka's default is 50 for a cluster; each
/// costs memory, and one gateway has few groups.
pub const OFFSETS_PARTITIONS: i32 = 8;

/// Members of one share group: Kafka's `group.share.max.size`.
pub const SHARE_GROUP_MEMBERS_MAX: usize = 200;

/// Share sessions on one gateway, a few hundred bytes each: Kafka's
/// `group.share.max.share.sessions`.
pub const SHARE_SESSIONS_MAX: usize = 2_000;

/// Partitions in all share sessions, about 200 bytes each and as much again for each group that
/// reads one.
pub const SHARE_PARTITIONS_MAX: usize = 10_000;

/// Records in flight to all share groups that read from one gateway, 100 bytes each if no two
/// neighbours have the same state. Kafka limits them only per partition, with
/// `group.share.partition.max.record.locks`.
pub const SHARE_RECORDS_MAX: usize = 50_000;

/// State batches of all share groups that one gateway coordinates, 24 bytes each. Beyond the limit
/// only the start offset is stored, so records completed after it are redelivered if the
/// partition's leader fails.
pub const SHARE_BATCHES_MAX: usize = 200_000;

/// Active tasks of one streams group: the sum of the partition counts of its subtopologies. Kafka
/// has no limit; the assignor examines every task for every member.
pub const STREAMS_TASKS_MAX: usize = 2_000;

/// Transactional ids of one node, about 200 bytes each. Kafka has no limit. An id expires after a
/// week without a transaction, and some clients generate a new one at every start.
pub const TRANSACTIONAL_IDS_MAX: usize = 10_000;

/// Partitions in open transactions of one node, about 40 bytes each.
pub const TRANSACTION_PARTITIONS_MAX: usize = 100_000;

/// Partitions of `__transaction_state` when it is created, as for `__consumer_offsets`.
pub const TRANSACTIONS_PARTITIONS: i32 = 8;

/// Bytes of records in one fetch response, unless the first batch alone is larger. A response must
/// fit in a frame, and several must fit in memory. Kafka's `fetch.max.bytes` is 55 MiB.
pub const FETCH_BYTES_MAX: usize = 8 << 20;

/// Fetches that read from disk concurrently; others are queued. Each may hold [`FETCH_BYTES_MAX`],
/// but few partitions have that much to return.
pub const FETCHES_READING_MAX: usize = 8;

/// Partitions in all delayed fetches and fetch sessions, about 100 bytes each. Beyond the limit,
/// fetches complete immediately and no new sessions are opened.
pub const FETCH_PARTITIONS_MAX: usize = 200_000;

/// Cached fetch sessions: Kafka's `max.incremental.fetch.session.cache.slots`.
pub const FETCH_SESSIONS_MAX: usize = 1_000;

/// Voters in the current or the target configuration of the metadata quorum. Kafka recommends 3 or
/// 5.
pub const VOTERS_MAX: usize = 9;

/// Observers of the metadata quorum: a site's nine gateways at most, plus their replacements.
pub const OBSERVERS_MAX: usize = 32;

/// Memory limits for replication, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// Lower and upper bounds on one response to a follower, which should keep the link busy.
    /// Kafka's `replica.fetch.max.bytes` is 1 MiB.
    pub fetch_min: usize,
    pub fetch_max: usize,
    /// Total size of the responses that one gateway may request concurrently for all partitions.
    /// Far below a link's queue limit.
    pub fetch_all: usize,
    /// A follower stops fetching while this much is waiting to be written, because a link can be
    /// many times faster than an SD card. A commit writes one half while the other half arrives.
    pub pending: usize,
}

impl Default for ReplicaLimits {
    fn default() -> ReplicaLimits {
        ReplicaLimits {
            fetch_min: 32 << 10,
            fetch_max: 1 << 20,
            fetch_all: 8 << 20,
            pending: 2 << 20,
        }
    }
}

/// Concurrent disk reads for repair requests from other replicas, each of up to
/// [`weir_log::MOVE_BYTES_MAX`] or one batch. A replica requests one range of a partition at a
/// time.
pub const REPAIR_READS_MAX: usize = 16;

/// Bytes of one payload of the metadata log: it goes into one batch of the flash log.
pub const QUORUM_PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// Bytes of entries in one quorum message, unless the first entry alone is larger. Larger messages
/// would delay heartbeats on a slow link.
pub const QUORUM_ENTRIES_BYTES_MAX: usize = 64 << 10;

/// Entries in one message of the quorum.
pub const QUORUM_ENTRIES_MAX: usize = 1_024;

/// Bytes of payloads that a leader has accepted but not yet committed.
pub const QUORUM_UNCOMMITTED_BYTES_MAX: u64 = 8 << 20;

/// Quorum messages that are waiting for a write to become durable. Further ones are dropped, as a
/// network might drop them.
pub const QUORUM_OUTBOX_MAX: usize = 1_024;

/// Bytes of a snapshot of the metadata: 10,000 partitions take about 1 MB.
pub const QUORUM_SNAPSHOT_BYTES_MAX: u64 = 16 << 20;

/// Bytes of a snapshot that go into one message.
pub const QUORUM_CHUNK_BYTES_MAX: usize = 256 << 10;

/// The newest bytes of the MQTT delivery log that a full flash log of this size does not delete.
/// The broker copies small queues into their sessions only as the delivery log grows, so until then
/// this is their only copy, however fast other topics fill up.
pub fn kept_tail_bytes(flash_bytes: u64) -> u64 {
    (flash_bytes / 16).min(4 << 20)
}
