//! The API keys that `nodegate keys` manages, read from a file that the daemon writes.
//! `nodegate.keys.guard_files` documents its format.
//!
//! Every process that validates requests polls that file. So a change needs no reload of HAProxy, and also reaches old
//! workers that are still finishing their connections.

const std = @import("std");
const contract = @import("../contract.zig");
const credentials = @import("credentials.zig");
const keys = @import("key.zig");
const policies = @import("../validation/policy.zig");
const allocator = std.heap.c_allocator;
const Sha256 = std.crypto.hash.sha2.Sha256;

extern "c" fn open(path: [*:0]const u8, flags: std.c.O, ...) c_int;
extern "c" fn close(file: c_int) c_int;
extern "c" fn pread(file: c_int, buffer: [*]u8, length: usize, offset: i64) isize;

pub const Key = keys.Key;
pub const clock = keys.clock;

/// The columns of the API key file, in order. Each fills the `Key` field of the same name, except for `hashes`, which
/// has the digests of the current secret and the previous one.
const columns = .{
    "name",             "revoked",            "expires",
    "previous_expires", "per_10s",            "per_1m",
    "calls_per_day",    "calls_per_month",    "quorum",
    "hashes",           "pools",              "methods",
    "origins",          "other_calls_of_day", "other_calls_of_month",
};
/// The trailing columns of the API key file, which keep their defaults in `Key` if they are missing, because
/// the stored file may be an earlier release's until the daemon can read the keys.
const optional_columns = .{
    "units_per_day",      "units_per_month",
    "other_units_of_day", "other_units_of_month",
    "address_per_10s",    "address_per_1m",
} ++ contract.last_key_columns;

/// One loaded version of the API key file, shared between threads by reference counting.
pub const Table = struct {
    arena: std.heap.ArenaAllocator,
    /// The reference count: the threads that use this table, plus one while it is the newest. Protected by `mutex`.
    users: usize = 1,
    /// The date on which the daemon wrote the key file, in days since the epoch.
    day: i64 = 0,
    /// The first day of the month after the key file was written, in days since the epoch.
    next_month: i64 = 0,
    index: keys.Index = .{},
    by_name: std.StringHashMapUnmanaged(*const Key) = .empty,
    has_public_keys: bool = false,

    fn parse(self: *Table, text: []const u8) !void {
        const memory = self.arena.allocator();
        var lines = std.mem.tokenizeScalar(u8, text, '\n');
        var header = std.mem.splitScalar(u8, lines.next() orelse return error.Invalid, '\t');
        _ = header.first();
        if (try read(i64, memory, header.next()) != 1) return error.Invalid;
        self.day = try read(i64, memory, header.next());
        self.next_month = try read(i64, memory, header.next());
        const count = try read(u32, memory, header.next());
        try self.index.by_digest.ensureTotalCapacity(memory, count);
        try self.by_name.ensureTotalCapacity(memory, count);
        for (try memory.alloc(Key, count)) |*key| try self.parseKey(key, lines.next() orelse return error.Invalid);
    }

    fn parseKey(self: *Table, key: *Key, line: []const u8) !void {
        const memory = self.arena.allocator();
        var fields = std.mem.splitScalar(u8, line, '\t');
        key.* = .{ .source = .store, .name = "" };
        inline for (columns) |name| {
            if (@hasField(Key, name)) {
                @field(key, name) = try read(@FieldType(Key, name), memory, fields.next());
            } else for (try read([]const []const u8, memory, fields.next()), 0..) |hex, number| {
                try self.index.add(memory, hex, .{ .key = key, .is_previous = number > 0 });
            }
        }
        inline for (optional_columns) |name| {
            if (fields.next()) |text| @field(key, name) = try read(@FieldType(Key, name), memory, text);
        }
        try self.by_name.put(memory, key.name, key);
        if (key.isPublic()) self.has_public_keys = true;
    }

    fn read(comptime T: type, memory: std.mem.Allocator, field: ?[]const u8) !T {
        const text = field orelse return error.Invalid;
        if (T == []const u8) return text;
        if (@typeInfo(T) == .int) return std.fmt.parseInt(T, text, 10);
        if (text.len == 0 and @typeInfo(T) == .optional) return null;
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

/// Return the newest table of stored API keys, or null if none is loaded. It stays valid until this thread's next call.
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
/// The checksum at the start of the key file that was last loaded. A file with the same checksum is not loaded again.
var loaded: [stamp_length]u8 = @splat(0);
const stamp_length = 16;

/// Load the API key file at `path` if it has changed. If it is missing or invalid, the previous keys stay in use.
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
    if (!isIntact(text)) return error.Invalid;
    try table.parse(text);
}

/// True if the checksum at the start of the key file matches the rest. A damaged file must not be loaded: changes are
/// detected by this checksum alone, so the repaired file would look unchanged and be ignored.
fn isIntact(text: []const u8) bool {
    if (text.len < stamp_length) return false;
    var digest: [Sha256.digest_length]u8 = undefined;
    Sha256.hash(text[stamp_length..], &digest, .{});
    return std.mem.eql(u8, text[0..stamp_length], &std.fmt.bytesToHex(digest[0 .. stamp_length / 2].*, .lower));
}

/// Find the API key with this secret, first among those that `nodegate keys` manages, and then among those that the
/// policy declares. The result stays valid until this thread next calls this function or `current`.
pub fn find(policy: ?*const policies.Policy, secret: []const u8) ?keys.Match {
    if (secret.len == credentials.stored_length and std.mem.startsWith(u8, secret, credentials.prefix)) {
        if (current()) |table| {
            if (table.index.find(secret)) |match| return match;
        }
    }
    const known = policy orelse return null;
    return known.keys.find(secret);
}
