//! The stored API keys, read from the file that `nodegate.haproxy.runtime.key_files` writes and documents.
//!
//! Every process that validates requests polls that file, so a change needs no reload, and also reaches replaced workers.

const std = @import("std");
const compare = @import("../compare.zig");
const credentials = @import("credentials.zig");
const policies = @import("../policy.zig");
const allocator = std.heap.c_allocator;

extern "c" fn open(path: [*:0]const u8, flags: std.c.O, ...) c_int;
extern "c" fn close(file: c_int) c_int;
extern "c" fn pread(file: c_int, buffer: [*]u8, length: usize, offset: i64) isize;

/// Times are seconds since the epoch. For all numbers, 0 means none.
pub const StoredKey = struct {
    name: []const u8,
    revoked: i64,
    expires: i64,
    /// When the secret that was replaced by rotation stops working.
    previous_expires: i64,
    per_10s: i64,
    per_1m: i64,
    calls_per_day: i64,
    calls_per_month: i64,
    quorum: i64,
    hashes: []const []const u8,
    pools: []const []const u8,
    methods: []const []const u8,
    origins: []const policies.Glob,
    /// Calls on `Table.day`, and in its month, that this gateway's counters for that day do not include.
    other_calls_of_day: i64,
    other_calls_of_month: i64,

    /// This key as one of the policy's. Budgets that it lacks are those of other clients.
    pub fn under(self: *const StoredKey, policy: *const policies.Policy) policies.Key {
        const unlimited: ?[]const []const u8 = if (policy.client.reserved.len > 0) &.{"*"} else null;
        var key: policies.Key = .{ .name = self.name, .hash = "", .methods = if (self.methods.len > 0) self.methods else unlimited, .numbers = policy.client.numbers, .quorum = if (policy.form == .jsonrpc) self.quorum else 1 };
        if (self.per_10s > 0) key.numbers.digits[10..20].* = policies.fixed(10, self.per_10s);
        if (self.per_1m > 0) key.numbers.digits[20..30].* = policies.fixed(10, self.per_1m);
        return key;
    }
};

/// A key, and whether it was found by its previous secret.
pub const Match = struct {
    key: *const StoredKey,
    is_previous: bool,

    /// The rule that refuses this use of the key. An empty `pool` is not checked.
    pub fn refusal(self: Match, now: i64, pool: []const u8, origin: ?[]const u8) ?[]const u8 {
        const key = self.key;
        if (key.revoked != 0) return "key-revoked";
        if (key.expires != 0 and now >= key.expires) return "key-expired";
        if (self.is_previous and now >= key.previous_expires) return "key-expired";
        if (key.pools.len > 0 and pool.len > 0) for (key.pools) |name| {
            if (std.mem.eql(u8, name, pool)) break;
        } else return "key-pool";
        if (key.origins.len > 0 and !compare.matchesAnyGlob(key.origins, origin orelse return "key-origin", true)) return "key-origin";
        return null;
    }
};

const DigestContext = struct {
    pub fn hash(_: DigestContext, digest: [32]u8) u64 {
        return std.mem.readInt(u64, digest[0..8], .little);
    }

    pub fn eql(_: DigestContext, a: [32]u8, b: [32]u8) bool {
        return std.mem.eql(u8, &a, &b);
    }
};

pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// The threads that use this table, plus one while it is the newest. Protected by `mutex`.
    users: usize = 1,
    /// Days since the epoch: when the file was written, and the first of the next month.
    day: i64 = 0,
    next_month: i64 = 0,
    by_digest: std.HashMapUnmanaged([32]u8, Match, DigestContext, 80) = .empty,
    by_name: std.StringHashMapUnmanaged(*const StoredKey) = .empty,

    fn parse(self: *Table, text: []const u8) !void {
        const memory = self.arena.allocator();
        var lines = std.mem.tokenizeScalar(u8, text, '\n');
        var header = std.mem.splitScalar(u8, lines.next() orelse return error.Invalid, '\t');
        _ = header.first();
        if (try read(i64, memory, header.next()) != 1) return error.Invalid;
        self.day = try read(i64, memory, header.next());
        self.next_month = try read(i64, memory, header.next());
        const count = try read(u32, memory, header.next());
        try self.by_digest.ensureTotalCapacity(memory, count);
        try self.by_name.ensureTotalCapacity(memory, count);
        for (try memory.alloc(StoredKey, count)) |*key| {
            var fields = std.mem.splitScalar(u8, lines.next() orelse return error.Invalid, '\t');
            inline for (comptime std.meta.fieldNames(StoredKey)) |name| @field(key, name) = try read(@FieldType(StoredKey, name), memory, fields.next());
            try self.by_name.put(memory, key.name, key);
            for (key.hashes, 0..) |hex, index| {
                var digest: [32]u8 = undefined;
                if ((try std.fmt.hexToBytes(&digest, hex)).len != digest.len) return error.Invalid;
                try self.by_digest.put(memory, digest, .{ .key = key, .is_previous = index > 0 });
            }
        }
    }

    fn read(comptime T: type, memory: std.mem.Allocator, field: ?[]const u8) !T {
        const text = field orelse return error.Invalid;
        if (T == []const u8) return text;
        if (@typeInfo(T) == .int) return std.fmt.parseInt(T, text, 10);
        if (text.len == 0) return &.{};
        const words = try split(memory, text, ' ');
        if (T != []const policies.Glob) return words;
        const globs = try memory.alloc(policies.Glob, words.len);
        for (globs, words) |*glob, word| glob.* = try split(memory, word, '*');
        return globs;
    }

    fn split(memory: std.mem.Allocator, text: []const u8, separator: u8) ![]const []const u8 {
        const parts = try memory.alloc([]const u8, 1 + std.mem.count(u8, text, &.{separator}));
        var each = std.mem.splitScalar(u8, text, separator);
        for (parts) |*part| part.* = each.next().?;
        return parts;
    }

    fn release(self: *Table) void {
        self.users -= 1;
        if (self.users > 0) return;
        self.arena.deinit();
        allocator.destroy(self);
    }
};

var mutex: std.c.pthread_mutex_t = .{};
var newest: std.atomic.Value(?*Table) = .init(null);
threadlocal var held: ?*Table = null;

/// The newest table, which stays valid until this thread's next call.
pub fn current() ?*const Table {
    if (held == newest.load(.acquire)) return held;
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    if (held) |old| old.release();
    held = newest.load(.acquire);
    if (held) |table| table.users += 1;
    return held;
}

var loading: std.atomic.Value(bool) = .init(false);
/// The start of the file as last read, which is a digest of the rest.
var loaded: [stamp_length]u8 = @splat(0);
const stamp_length = 16;

/// Load the file at `path` if it has changed. If it is missing or invalid, the keys stay.
pub fn refresh(path: [*:0]const u8) void {
    if (loading.swap(true, .acquire)) return;
    defer loading.store(false, .release);
    const file = open(path, .{ .CLOEXEC = true });
    if (file < 0) return;
    defer _ = close(file);
    var stamp: [stamp_length]u8 = undefined;
    if (pread(file, &stamp, stamp.len, 0) != stamp.len or std.mem.eql(u8, &stamp, &loaded)) return;
    const table = allocator.create(Table) catch return;
    table.* = .{ .arena = .init(std.heap.page_allocator) };
    load(table, file) catch {
        table.release();
        return;
    };
    loaded = stamp;
    _ = std.c.pthread_mutex_lock(&mutex);
    defer _ = std.c.pthread_mutex_unlock(&mutex);
    if (newest.swap(table, .acq_rel)) |old| old.release();
}

fn load(table: *Table, file: c_int) !void {
    const size = std.math.cast(usize, std.c.lseek(file, 0, std.c.SEEK.END)) orelse return error.Invalid;
    const text = try table.arena.allocator().alloc(u8, size);
    if (pread(file, text.ptr, size, 0) != size) return error.Invalid;
    try table.parse(text);
}

/// SHA-256 takes more instructions than everything else that is done for a key, so each thread remembers the digests of
/// valid keys.
const Remembered = struct { secret: [credentials.stored_length]u8, digest: [32]u8 };
const remembered_count = 32_768;
threadlocal var remembered: ?*[remembered_count]Remembered = null;

/// The stored key with this secret.
pub fn find(secret: []const u8) ?Match {
    if (secret.len != credentials.stored_length or !std.mem.startsWith(u8, secret, credentials.prefix)) return null;
    const table = current() orelse return null;
    if (remembered == null) remembered = @ptrCast(@alignCast(std.c.calloc(remembered_count, @sizeOf(Remembered)) orelse @panic("no memory")));
    const text = secret[0..credentials.stored_length];
    const slot = &remembered.?[std.hash.Wyhash.hash(0, text) % remembered_count];
    if (std.crypto.timing_safe.eql([credentials.stored_length]u8, slot.secret, text.*)) return table.by_digest.get(slot.digest);
    const digest = credentials.digestOf(secret);
    const match = table.by_digest.get(digest) orelse return null;
    slot.* = .{ .secret = text.*, .digest = digest };
    return match;
}

/// Seconds since the epoch.
pub fn clock() i64 {
    var time: std.c.timespec = undefined;
    _ = std.c.clock_gettime(.REALTIME, &time);
    return time.sec;
}
