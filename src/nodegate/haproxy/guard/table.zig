//! A hash table of fixed size without pointers, so that processes can share it. Zeroed memory is an empty table. Pure.

const assert = @import("assertions.zig").assert;
const is_fuzzing = @import("assertions.zig").is_fuzzing;

/// A four-way set-associative hash table with `capacity` entries. A new value replaces the least recently used one of
/// its set. Keys must be hashes. The key 0 marks a free entry, so it is never found.
pub fn Table(comptime Value: type, comptime capacity: usize) type {
    return struct {
        sets: [capacity / ways][ways]Entry,

        const ways = 4;
        /// A slot of the table, with the time of its last use in ms.
        const Entry = struct { key: u64, used_at: i64, value: Value };

        comptime {
            assert(capacity % ways == 0);
        }

        /// Return the key's value, or null. The pointer is valid until the next `getOrAdd`.
        pub fn get(self: *@This(), key: u64) ?*Value {
            const entry = self.find(key) orelse return null;
            return &entry.value;
        }

        /// Return the key's value, adding a default one if the key is new, and mark the entry as recently used.
        pub fn getOrAdd(self: *@This(), key: u64, now: i64) *Value {
            const entry = self.find(key) orelse self.replace(key);
            entry.used_at = now;
            if (is_fuzzing) assert(key == 0 or self.find(key) == entry);
            return &entry.value;
        }

        /// Copy the value of the key `from` to the key `to`. Do nothing if there is no value.
        pub fn copy(self: *@This(), from: u64, to: u64, now: i64) void {
            const value = (self.get(from) orelse return).*;
            self.getOrAdd(to, now).* = value;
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
                if (oldest.key == 0) continue;
                if (entry.key == 0 or entry.used_at < oldest.used_at) oldest = entry;
            }
            oldest.key = key;
            oldest.value = .{};
            return oldest;
        }
    };
}
