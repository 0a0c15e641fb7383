//! The API keys' usage counters, in one memory-mapped file per day, so that nothing is lost or counted twice when a
//! process dies or is reloaded. The daemon reads the files (`nodegate.keys.guard_files`).

const std = @import("std");
const mapping = @import("mapping.zig");

pub const max_name_bytes = 64;

/// The marker that replaces the API key's name in a special entry of the daily usage file. Such an entry counts
/// nothing: it stores a pool's name in its `method` field, so that other entries can refer to the pool by index.
const pool_mark = "@";

/// The prefix of the method name in usage file entries that count subscription notifications instead of calls. Their
/// count is in `units`, and `calls` stays 0.
pub const notifications_mark = '~';

/// One entry of the daily usage file: the counters for one API key, pool and method. An entry with an empty method has
/// the key's total. Names are padded with zeros. Two processes may append the same entry at once, so the daemon adds up
/// duplicates.
pub const Record = extern struct {
    calls: u64,
    units: u64,
    /// Set to 1 once the record is completely written, so that other processes may read it.
    ready: u32,
    /// The pool in which the calls were made, or 0 for none. The usage file stores each pool's name in an entry of its
    /// own, and this is that entry's 1-based index.
    pool: u32,
    key: [max_name_bytes]u8,
    method: [max_name_bytes]u8,

    pub fn add(self: *Record, calls: i64, units: i64) void {
        _ = @atomicRmw(u64, &self.calls, .Add, @abs(calls), .seq_cst);
        _ = @atomicRmw(u64, &self.units, .Add, @abs(units), .seq_cst);
    }
};

/// The layout of a day's usage file.
///
/// - `source`: a random number that distinguishes the file from others in the cluster.
/// - `count`: the number of records in use.
const File = extern struct { source: u64, count: u64, records: [1_000_000]Record };
const growth_bytes = 65_536;

/// Pointers to one API key's counters in the daily usage file: its total, and one entry per pool and method.
pub const Account = struct {
    total: ?*Record = null,
    pools: std.ArrayList(Pool) = .empty,

    const Pool = struct { name: []const u8, methods: std.StringHashMapUnmanaged(*Record) = .empty };

    fn pool(self: *const Account, name: []const u8) ?*Pool {
        for (self.pools.items) |*each| {
            if (std.mem.eql(u8, each.name, name)) return each;
        }
        return null;
    }

    fn find(self: *const Account, pool_name: []const u8, method: []const u8) ?*Record {
        return (self.pool(pool_name) orelse return null).methods.get(method);
    }
};

/// One day's memory-mapped usage file, with this process's index of its records. Not thread-safe.
pub const Day = struct {
    /// The date that the file covers, in days since the Unix epoch.
    number: i64,
    file: mapping.Mapping(File),
    /// The number of the file's records that this process has indexed so far.
    indexed: u32 = 0,
    accounts: std.StringHashMapUnmanaged(*Account) = .empty,
    /// For each pool's name, the 1-based index of the file entry that stores it. Usage counters refer to their pool by
    /// this index.
    pools: std.StringHashMapUnmanaged(u32) = .empty,
    arena: std.heap.ArenaAllocator = .init(std.heap.c_allocator),

    pub fn init(directory: []const u8, number: i64) !Day {
        var file: mapping.Mapping(File) = try .init("{s}/key-usage-{d}.v1", .{ directory, number }, growth_bytes);
        errdefer file.deinit();
        try mapping.randomiseOnce(&file.content.source);
        return .{ .number = number, .file = file };
    }

    pub fn deinit(self: *Day) void {
        self.file.deinit();
        self.arena.deinit();
    }

    /// Return an API key's counters in this day's usage file. On the key's first use, append an entry for its total.
    pub fn accountOf(self: *Day, key: []const u8) !*Account {
        if (self.findAccount(key)) |account| return account;
        try self.catchUp();
        if (self.findAccount(key) == null) try self.append(key, 0, "");
        return self.findAccount(key) orelse error.Storage;
    }

    pub fn recordOf(self: *Day, account: *const Account, pool: []const u8, method: []const u8) !*Record {
        if (account.find(pool, method)) |record| return record;
        try self.catchUp();
        if (!self.pools.contains(pool)) try self.append(pool_mark, 0, pool);
        if (account.find(pool, method) == null) {
            const key = std.mem.sliceTo(&account.total.?.key, 0);
            try self.append(key, self.pools.get(pool) orelse return error.Storage, method);
        }
        return account.find(pool, method) orelse error.Storage;
    }

    fn findAccount(self: *const Day, key: []const u8) ?*Account {
        const account = self.accounts.get(key) orelse return null;
        return if (account.total != null) account else null;
    }

    fn allocate(self: *Day, count: u64) !void {
        if (count > self.file.content.records.len) return error.Storage;
        const size = @offsetOf(File, "records") + count * @sizeOf(Record);
        try self.file.allocate(std.mem.alignForward(usize, size, growth_bytes));
    }

    /// Update this process's index of the usage file with the entries that any process has appended since the last
    /// call.
    fn catchUp(self: *Day) !void {
        const count = @atomicLoad(u64, &self.file.content.count, .acquire);
        try self.allocate(count);
        while (self.indexed < count) : (self.indexed += 1) {
            const record = &self.file.content.records[self.indexed];
            if (@atomicLoad(u32, &record.ready, .acquire) != 0) try self.index(record);
        }
    }

    fn index(self: *Day, record: *Record) !void {
        const memory = self.arena.allocator();
        const key = std.mem.sliceTo(&record.key, 0);
        const method = std.mem.sliceTo(&record.method, 0);
        if (std.mem.eql(u8, key, pool_mark)) return self.pools.put(memory, method, self.indexed + 1);
        const account = self.accounts.get(key) orelse new: {
            const created = try memory.create(Account);
            created.* = .{};
            try self.accounts.put(memory, key, created);
            break :new created;
        };
        if (method.len == 0 and account.total == null) account.total = record;
        if (record.pool == 0 or record.pool > self.indexed) return;
        const pool = std.mem.sliceTo(&self.file.content.records[record.pool - 1].method, 0);
        if (account.pool(pool) == null) try account.pools.append(memory, .{ .name = pool });
        try account.pool(pool).?.methods.put(memory, method, record);
    }

    fn append(self: *Day, key: []const u8, pool: u32, method: []const u8) !void {
        if (key.len > max_name_bytes or method.len > max_name_bytes) return error.Storage;
        const file = self.file.content;
        while (true) {
            const count = @atomicLoad(u64, &file.count, .acquire);
            try self.allocate(count +| 1);
            if (@cmpxchgStrong(u64, &file.count, count, count + 1, .acq_rel, .acquire) != null) continue;
            const record = &file.records[count];
            record.pool = pool;
            @memcpy(record.key[0..key.len], key);
            @memcpy(record.method[0..method.len], method);
            @atomicStore(u32, &record.ready, 1, .release);
            return self.catchUp();
        }
    }
};
