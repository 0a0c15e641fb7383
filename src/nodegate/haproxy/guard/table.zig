//! A hash table of fixed size that has no pointers, so that processes can share it. Zeroed memory is an empty table. Pure.

/// Holds `capacity` values, in sets of four. A new value replaces the least recently used one of its set. Keys must be hashes.
pub fn Table(comptime Value: type, comptime capacity: usize) type {
    return struct {
        sets: [capacity / ways][ways]Entry,

        const ways = 4;
        /// `used_at` is in ms.
        const Entry = struct { key: u64, used_at: i64, value: Value };

        /// The pointer is valid until the next `getOrAdd`.
        pub fn get(self: *@This(), key: u64) ?*Value {
            const entry = self.find(key) orelse return null;
            return &entry.value;
        }

        /// Like `get`, but adds a default value for a new key, and counts as a use.
        pub fn getOrAdd(self: *@This(), key: u64, now: i64) *Value {
            const entry = self.find(key) orelse self.replace(key);
            entry.used_at = now;
            return &entry.value;
        }

        fn find(self: *@This(), key: u64) ?*Entry {
            if (key == 0) return null;
            for (&self.sets[key % self.sets.len]) |*entry| if (entry.key == key) return entry;
            return null;
        }

        fn replace(self: *@This(), key: u64) *Entry {
            const set = &self.sets[key % self.sets.len];
            var oldest = &set[0];
            for (set) |*entry| {
                if (oldest.key != 0 and (entry.key == 0 or entry.used_at < oldest.used_at)) oldest = entry;
            }
            oldest.key = key;
            oldest.value = .{};
            return oldest;
        }
    };
}
