//! Usage counters and quotas of API keys.
//!
//! The counters of each day are a memory-mapped file, which all of a gateway's HAProxy processes share and the daemon
//! reads (`nodegate.haproxy.runtime.key_files`). So no call is lost or counted twice when any of them dies or is reloaded.

const std = @import("std");
const decisions = @import("../decision.zig");
const table = @import("table.zig");
const allocator = std.heap.c_allocator;

extern "c" fn open(path: [*:0]const u8, flags: std.c.O, ...) c_int;
extern "c" fn close(file: c_int) c_int;
extern "c" fn posix_fallocate(file: c_int, offset: i64, length: i64) c_int;
extern "c" fn mmap(address: ?*anyopaque, length: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) usize;
extern "c" fn munmap(address: *anyopaque, length: usize) c_int;
extern "c" fn getentropy(buffer: *anyopaque, length: usize) c_int;
const read_write = 3;
const map_shared = 1;
const map_failed = std.math.maxInt(usize);

/// The calls of a batch by method. They travel in the decision, because HAProxy sees only the start of a large body.
pub const Tally = struct {
    entries: [max_methods]Entry = undefined,
    length: usize = 0,

    const Entry = struct { method: []const u8, calls: i64, units: i64 };
    /// Bounds the access log's line. Further methods count as `other`.
    const max_methods = 24;

    pub fn add(self: *Tally, method: []const u8, units: i64) void {
        const entry = for (self.entries[0..self.length]) |*each| {
            if (std.mem.eql(u8, each.method, method)) break each;
        } else new: {
            if (self.length < max_methods) {
                self.entries[self.length] = .{ .method = if (self.length + 1 < max_methods) method else "other", .calls = 0, .units = 0 };
                self.length += 1;
            }
            break :new &self.entries[self.length - 1];
        };
        entry.calls += 1;
        entry.units += units;
    }

    /// Write the log field `calls`, `METHOD CALLS UNITS …`, if there are several methods.
    pub fn write(self: *const Tally, out: *decisions.Output) void {
        if (self.length < 2) return;
        for (self.entries[0..self.length], 0..) |entry, index| {
            out.put(if (index == 0) label else " ");
            out.put(entry.method);
            for ([_]i64{ entry.calls, entry.units }) |number| {
                out.put(" ");
                out.number(number);
            }
        }
    }

    const label = "\",\"calls\":\"";

    /// The calls of an allowed request; none for a repeat, whose field `calls` is `-`.
    fn read(self: *Tally, decision: []const u8) !void {
        const fields = decisions.extract(decision, .call);
        const start = label.len + (findLabel(fields) orelse {
            const calls, const units = .{ decisions.numberPart(decision, .batch_size), decisions.numberPart(decision, .cost) };
            self.entries[0] = .{ .method = decisions.extract(decision, .method), .calls = calls orelse 1, .units = units orelse 0 };
            self.length = 1;
            return;
        });
        var words = std.mem.tokenizeScalar(u8, std.mem.sliceTo(fields[start..], '"'), ' ');
        while (self.length < max_methods) : (self.length += 1) {
            const method, const calls, const units = .{ words.next(), words.next(), words.next() orelse return };
            self.entries[self.length] = .{ .method = method.?, .calls = try std.fmt.parseInt(u32, calls.?, 10), .units = try std.fmt.parseInt(i64, units, 10) };
        }
    }

    extern "c" fn memmem(text: [*]const u8, length: usize, needle: [*]const u8, needle_length: usize) ?[*]const u8;

    fn findLabel(fields: []const u8) ?usize {
        const found = memmem(fields.ptr, fields.len, label.ptr, label.len) orelse return null;
        return @intFromPtr(found) - @intFromPtr(fields.ptr);
    }
};

const max_name_bytes = 64;

/// The counters of a key and method; an empty method stands for all. Names are padded with zeros. If two processes add the
/// same record at once, both count.
const Record = extern struct {
    calls: u64,
    units: u64,
    /// 1 once the names are written.
    ready: u64,
    key: [max_name_bytes]u8,
    method: [max_name_bytes]u8,

    fn add(self: *Record, calls: i64, units: i64) void {
        _ = @atomicRmw(u64, &self.calls, .Add, @abs(calls), .monotonic);
        _ = @atomicRmw(u64, &self.units, .Add, @abs(units), .monotonic);
    }
};

/// `source` is a random number that identifies the file in the cluster. The file is only as long as it needs to be.
const File = extern struct { source: u64, count: u64, records: [1_000_000]Record };
const growth_bytes = 65_536;

/// A key's records.
const Account = struct { total: ?*Record = null, methods: std.StringHashMapUnmanaged(*Record) = .empty };

const Day = struct {
    number: i64,
    descriptor: c_int,
    file: *File,
    allocated: usize = 0,
    /// How many records are in `accounts`.
    indexed: u64 = 0,
    accounts: std.StringHashMapUnmanaged(*Account) = .empty,
    arena: std.heap.ArenaAllocator = .init(allocator),

    fn init(number: i64) !Day {
        var buffer: [4096]u8 = undefined;
        const path = try std.fmt.bufPrint(&buffer, "{s}/key-usage-{d}.v1\x00", .{ directory, number });
        const descriptor = open(@ptrCast(path.ptr), .{ .ACCMODE = .RDWR, .CREAT = true, .CLOEXEC = true }, @as(c_uint, 0o600));
        if (descriptor < 0) return error.Storage;
        errdefer _ = close(descriptor);
        var source: u64 = 0;
        if (getentropy(&source, @sizeOf(u64)) != 0 or posix_fallocate(descriptor, 0, growth_bytes) != 0) return error.Storage;
        const address = mmap(null, @sizeOf(File), read_write, map_shared, descriptor, 0);
        if (address == map_failed) return error.Storage;
        const file: *File = @ptrFromInt(address);
        _ = @cmpxchgStrong(u64, &file.source, 0, source | 1, .monotonic, .monotonic);
        return .{ .number = number, .descriptor = descriptor, .file = file };
    }

    fn deinit(self: *Day) void {
        _ = munmap(self.file, @sizeOf(File));
        _ = close(self.descriptor);
        self.arena.deinit();
    }

    /// Make sure that the disk has space for `count` records: touching a page without any would kill the process.
    fn allocate(self: *Day, count: u64) !void {
        if (count > self.file.records.len) return error.Storage;
        const needed = std.mem.alignForward(usize, @offsetOf(File, "records") + count * @sizeOf(Record), growth_bytes);
        if (needed <= self.allocated) return;
        if (posix_fallocate(self.descriptor, @intCast(self.allocated), @intCast(needed - self.allocated)) != 0) return error.Storage;
        self.allocated = needed;
    }

    /// Index the records that were added since the last call, by any process.
    fn catchUp(self: *Day) !void {
        const memory, const records = .{ self.arena.allocator(), @atomicLoad(u64, &self.file.count, .acquire) };
        try self.allocate(records);
        while (self.indexed < records) : (self.indexed += 1) {
            const record = &self.file.records[self.indexed];
            if (@atomicLoad(u64, &record.ready, .acquire) == 0) continue;
            const key, const method = .{ std.mem.sliceTo(&record.key, 0), std.mem.sliceTo(&record.method, 0) };
            const account = self.accounts.get(key) orelse new: {
                const created = try memory.create(Account);
                created.* = .{};
                try self.accounts.put(memory, key, created);
                break :new created;
            };
            if (method.len > 0) try account.methods.put(memory, method, record) else account.total = account.total orelse record;
        }
    }

    fn append(self: *Day, key: []const u8, method: []const u8) !void {
        if (key.len > max_name_bytes or method.len > max_name_bytes) return error.Storage;
        while (true) {
            const index = @atomicLoad(u64, &self.file.count, .acquire);
            try self.allocate(index +| 1);
            if (@cmpxchgStrong(u64, &self.file.count, index, index + 1, .acq_rel, .acquire) != null) continue;
            const record = &self.file.records[index];
            @memcpy(record.key[0..key.len], key);
            @memcpy(record.method[0..method.len], method);
            @atomicStore(u64, &record.ready, 1, .release);
            return self.catchUp();
        }
    }

    /// A key's account, which has its total.
    fn accountOf(self: *Day, key: []const u8) !*Account {
        for (0..3) |attempt| {
            if (self.accounts.get(key)) |account| if (account.total != null) return account;
            try if (attempt == 0) self.catchUp() else self.append(key, "");
        }
        return error.Storage;
    }

    fn recordOf(self: *Day, account: *const Account, key: []const u8, method: []const u8) !*Record {
        for (0..3) |attempt| {
            if (account.methods.get(method)) |record| return record;
            try if (attempt == 0) self.catchUp() else self.append(key, method);
        }
        return error.Storage;
    }
};

/// Where the files are; set once at startup.
pub var directory: []const u8 = "";
/// Requests that could not be counted, and are not yet reported in HAProxy's log.
pub var uncounted: std.atomic.Value(u64) = .init(0);

var mutex: std.c.pthread_mutex_t = .{};
threadlocal var locked = false;
var today: ?Day = null;

pub fn unlock() void {
    if (!locked) return;
    locked = false;
    _ = std.c.pthread_mutex_unlock(&mutex);
}

/// Count an allowed request's calls for its key. Returns `charged`, or the rule of the quota that it would exceed, or
/// nothing if there is no key. A request that cannot be counted, as on a full disk, is served.
pub fn charge(decision: []const u8) []const u8 {
    if (!decisions.isAllowed(decision)) return "";
    const key = decisions.extract(decision, .api_key);
    if (std.mem.eql(u8, key, "-")) return "";
    return countCalls(key, decision) catch {
        _ = uncounted.fetchAdd(1, .monotonic);
        return charged;
    };
}

const charged = "charged";

fn countCalls(key: []const u8, decision: []const u8) ![]const u8 {
    var tally: Tally = .{};
    try tally.read(decision);
    if (tally.length == 0) return charged;
    var calls: i64 = 0;
    for (tally.entries[0..tally.length]) |entry| calls += entry.calls;
    const keys = table.current();
    _ = std.c.pthread_mutex_lock(&mutex);
    locked = true;
    defer unlock();
    const number = @divFloor(table.clock(), 86_400);
    if (today == null or today.?.number != number) {
        if (today) |*old| old.deinit();
        today = null;
        today = try .init(number);
    }
    const day = &today.?;
    const account = try day.accountOf(key);
    const total = account.total.?;
    if (keys) |stored| if (stored.by_name.get(key)) |quota| {
        const wanted = calls +| @as(i64, @bitCast(@atomicLoad(u64, &total.calls, .monotonic)));
        const of_day = if (number == stored.day) quota.other_calls_of_day else 0;
        const of_month = if (number < stored.next_month) quota.other_calls_of_month else 0;
        if (quota.calls_per_month > 0 and wanted +| of_month > quota.calls_per_month) return "key-quota-month";
        if (quota.calls_per_day > 0 and wanted +| of_day > quota.calls_per_day) return "key-quota-day";
    };
    for (tally.entries[0..tally.length]) |entry| {
        (try day.recordOf(account, key, entry.method)).add(entry.calls, entry.units);
        total.add(entry.calls, entry.units);
    }
    return charged;
}
