//! Limits that scale with the memory that the gateway may use.
//!
//! Each is a share of that memory, chosen for the 128 MiB of a Raspberry Pi Zero 2 W. The system
//! test `limits` reaches all of them within that much memory. A limit only rejects new state: a
//! gateway with less memory than before still loads everything that it has stored.

const MIB: usize = 1 << 20;

/// The memory that the gateway may use, and the limits that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    bytes: usize,
}

/// A machine with 2 GiB.
impl Default for Memory {
    fn default() -> Memory {
        Memory::new(2 << 30)
    }
}

impl Memory {
    /// The smallest supported board. Less memory does not lower the limits any further.
    pub const SMALLEST: Memory = Memory { bytes: 128 * MIB };

    /// The least memory of a persistent query, which counts against [`Memory::state_bytes`].
    pub const QUERY_BYTES_MIN: usize = 64 << 10;

    /// The memory of an idle sink with its TLS connection.
    pub const SINK_BYTES_MIN: usize = 128 << 10;

    /// The memory of a schema registry without schemas.
    pub const REGISTRY_BYTES_MIN: usize = MIB;

    pub fn new(bytes: u64) -> Memory {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Memory { bytes: bytes.max(Memory::SMALLEST.bytes) }
    }

    /// Bytes of Kafka requests that are being received or handled. One request may exceed it.
    /// It does not grow with the memory, because two full commits already keep the disk busy.
    pub fn requests_bytes(self) -> usize {
        8 * MIB
    }

    /// Groups of all kinds. Kafka has no limit, but a client that generates a new group id at every
    /// start must not exhaust memory. Some requests scan all groups, hence the upper bound.
    pub fn groups(self) -> usize {
        self.scaled(1_000).min(10_000)
    }

    /// Bytes of all group ids, members and assignments.
    pub fn members_bytes(self) -> usize {
        (self.bytes / 32).min(64 * MIB)
    }

    /// Bytes of memory for committed offsets and their metadata.
    pub fn offsets_bytes(self) -> usize {
        self.bytes / 10
    }

    /// Producers whose sequences are remembered, counted once for each partition.
    pub fn producers(self) -> usize {
        self.scaled(30_000)
    }

    /// Aborted transactions that are still in the log, counted once for each partition.
    pub fn aborted_transactions(self) -> usize {
        self.scaled(200_000)
    }

    /// Bytes of incoming MQTT packets that are incomplete or blocked. One packet may exceed it.
    pub fn mqtt_input_bytes(self) -> usize {
        (self.bytes / 16).min(16 * MIB)
    }

    /// Large MQTT messages that are being stored. Two keep the disk busy. Each is copied into a
    /// commit, and beside the input and the responses, the smallest board has headroom for one.
    pub fn mqtt_large_batches(self) -> usize {
        if self.bytes < 192 * MIB { 1 } else { 2 }
    }

    /// Bytes of large messages that MQTT subscribers have not read yet. One message may exceed it.
    pub fn mqtt_large_output_bytes(self) -> usize {
        (self.bytes / 16).min(32 * MIB)
    }

    /// Bytes of unread messages above which each MQTT subscriber is held to an equal share.
    pub fn mqtt_output_bytes(self) -> usize {
        self.bytes / 32
    }

    /// Bytes of memory that the subscriptions of all MQTT sessions use when they are connected.
    pub fn subscriptions_bytes(self) -> usize {
        self.bytes / 6
    }

    /// Bytes of memory for the names of topics with a retained message. Payloads stay on flash.
    pub fn retained_bytes(self) -> usize {
        self.bytes / 8
    }

    /// Bytes of all large wills.
    pub fn wills_bytes(self) -> usize {
        self.bytes / 32
    }

    /// Bytes for each of the three stages of reading beside the broker: fetch responses,
    /// decompressed batches, and results. In each, one large reservation at a time comes on top.
    pub fn pool_bytes(self) -> usize {
        self.bytes / 16
    }

    /// Bytes of the largest response or decompressed batch, including its decoder.
    pub fn read_bytes_max(self) -> usize {
        self.pool_bytes().max(48 * MIB)
    }

    /// Bytes of the largest result, or of a sink's largest request with its records.
    pub fn work_bytes_max(self) -> usize {
        self.bytes / 16 * 3
    }

    /// Bytes of long-lived state beside the broker: that of all queries, and the schemas.
    pub fn state_bytes(self) -> usize {
        self.bytes / 8
    }

    /// Bytes for the password file, and as many for the ACL file, including their reloads.
    pub fn auth_file_bytes(self) -> usize {
        self.bytes / 4
    }

    /// Bytes for a list of the ACL file's lines, in which each user has a copy of its roles.
    pub fn listed_acls_bytes(self) -> usize {
        self.bytes / 32
    }

    /// Bytes for the listeners' certificates and revocation lists, including their reloads.
    pub fn tls_files_bytes(self) -> usize {
        self.bytes / 2
    }

    /// The size of the process above which only the broker gets more memory. The rest is what its
    /// requests and responses take when they all reach their limits at once.
    pub fn granting_bytes_max(self) -> usize {
        self.bytes - self.bytes / 4
    }

    /// Scales a count on the smallest board to this one.
    fn scaled(self, count: usize) -> usize {
        let scaled = count as u64 * (self.bytes / MIB) as u64 / 128;
        usize::try_from(scaled).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_grow_with_memory_from_those_of_the_smallest_board() {
        let groups = |mib: u64| Memory::new(mib << 20).groups();
        assert_eq!([64, 128, 512, 8_192].map(groups), [1_000, 1_000, 4_000, 10_000]);
        let large = Memory::new(512 << 20);
        let bytes = [large.requests_bytes(), large.members_bytes(), large.mqtt_input_bytes()];
        assert_eq!(bytes, [8 * MIB, 16 * MIB, 16 * MIB]);
        assert!(large.subscriptions_bytes() >= 64 * MIB);
    }
}
