//! The guard's shared memory. For consistent reads, it holds each node's chain head, each client's recent writes, and
//! the newest block that each client has seen. It also holds the counters for API keys' per-address rate limits.
//!
//! All threads share it, and so do the old and the new worker of a reload, because both serve clients for a while. It
//! is a System V segment that is marked for removal at once, so the kernel frees it when the last worker exits. Until
//! then Linux lets further processes attach it by its id. Nothing in it may be a pointer.
//!
//! After an upgrade, the new guard takes over the segment only if `State` has kept its memory layout
//! (`runtime/guard_memory.py`). Otherwise the new guard starts empty, and may serve clients older data than they have
//! seen. So add a second segment rather than change that layout.

const std = @import("std");
const address_limits = @import("keys/address_limits.zig");
const api = @import("lua.zig");
const clock = @import("clock.zig");
const floors = @import("chain/floors.zig");
const layout = @import("layout.zig");
const recent_hashes = @import("chain/recent_hashes.zig");
const node_heights = @import("chain/node_heights.zig");
const node_table = @import("chain/node_table.zig");
const sessions = @import("keys/sessions.zig");
const sightings = @import("failover/sightings.zig");
const tagged_blocks = @import("chain/tagged_blocks.zig");
const writes = @import("chain/writes.zig");
const verify = @import("assertions.zig").verify;
const Lua = api.Lua;
const Mutex = std.c.pthread_mutex_t;
const Table = @import("table.zig").Table;

/// The number of pools whose state fits into shared memory. Further pools overwrite the state of others.
const max_pools = 1024;
/// Each pool tracks its nodes' heights in a small table, and gets a large one if it has too many nodes. This is the
/// number of large tables. Once all are taken, further pools track only the nodes that fit into the small one.
const max_large_pools = 64;

/// The guard's state in shared memory. All zeros is the initial state, and pages take up memory only once they are
/// used.
pub const State = struct {
    clients: Table(floors.Client, 1 << 17),
    sightings: Table(sightings.Sighting, 1 << 16),
    writes: Table(writes.Write, 1 << 16),
    tagged_blocks: Table(tagged_blocks.Seen, 1 << 16),
    recent_hashes: Table(recent_hashes.Entry, 1 << 17),
    address_usage: Table(address_limits.Usage, 1 << 16),
    key_users: Table(address_limits.Users, 1 << 12),
    key_addresses: Table(sessions.Addresses, 1 << 14),
    /// For each slot of `pools`, the hash of its pool's name, or 0 if the slot is free.
    pool_keys: [max_pools]u64,
    pools: [max_pools]node_heights.Pool,
    large_tables: [max_large_pools]node_table.Large,
    large_tables_taken: u16,

    /// The pool with this name, which is added if it is new.
    pub fn pool(self: *State, name: []const u8) *node_heights.Pool {
        const key = std.hash.Wyhash.hash(0, name) | 1;
        const first = (key >> 1) % max_pools;
        const index = for (0..max_pools) |offset| {
            const slot = (first + offset) % max_pools;
            if (self.pool_keys[slot] == key) return &self.pools[slot];
            if (self.pool_keys[slot] == 0) break slot;
        } else first;
        self.pool_keys[index] = key;
        self.pools[index] = .{};
        return &self.pools[index];
    }
};

const Segment = extern struct {
    /// A pseudo-random value that distinguishes this shared memory segment from another program's with the same id, for
    /// example after a reboot.
    token: u64,
    mutex: Mutex,
    state: [@sizeOf(State)]u8 align(@alignOf(State)),
};

/// The version of the shared memory's format, for changes that the layout of `State` does not reveal. Raise it if a
/// field gets another meaning, such as a key that is hashed differently, or if `Segment` changes.
const revision = 1;
/// A digest of the shared memory's layout. The daemon searches the library's file for this text, to decide whether an
/// upgraded guard may take over the previous one's memory.
export const guard_memory_layout = ("memory layout " ++ layout.digest(State, revision)).*;

var current: ?*Segment = null;
threadlocal var locked = false;

/// Lock the guard's shared state and return it; null if out of memory. Call `unlock` in both cases. To avoid deadlock,
/// a thread that also needs the head cache's lock must take that one first.
pub fn lock() ?*State {
    verify(!locked); // the mutex is not recursive
    // If no shared memory segment is attached, the guard's state is allocated in this process's own memory on first
    // use. Threads cannot race here, because HAProxy sets the state up before it starts them.
    if (current == null) current = createPrivate();
    const segment = current orelse return null;
    // If a worker was killed while it held the mutex, the mutex is recovered. The worker's unfinished update corrupts
    // the data of one node or client at most.
    if (std.c.pthread_mutex_lock(&segment.mutex) == .OWNERDEAD) _ = pthread_mutex_consistent(&segment.mutex);
    locked = true;
    return @ptrCast(&segment.state);
}

/// True if this thread holds the lock of the guard's shared state.
pub fn isLocked() bool {
    return locked;
}

/// Release the shared state's lock if this thread holds it. It is therefore safe to call after a panic.
pub fn unlock() void {
    if (!locked) return;
    locked = false;
    _ = std.c.pthread_mutex_unlock(&current.?.mutex);
}

/// Allocate one of the large tables of node heights to a pool with many nodes. Return its index, or null if all are
/// taken. The caller must hold the shared state's lock.
pub fn takeLargeTable() ?u16 {
    const state = lockedState();
    if (state.large_tables_taken == max_large_pools) return null;
    state.large_tables_taken += 1;
    return state.large_tables_taken - 1;
}

/// Return the table of node heights that `takeLargeTable` has allocated under this index. The caller must hold the
/// shared state's lock.
pub fn largeTable(index: u16) *node_table.Large {
    return &lockedState().large_tables[index];
}

fn lockedState() *State {
    verify(locked);
    return @ptrCast(&current.?.state);
}

// ---- Creating and attaching the shared memory segment

const ipc_private = 0;
const ipc_create = 0o1000;
const ipc_remove = 0;
const shm_no_reserve = 0o10000;
const process_shared = 1;
const robust = 1;
const MutexAttributes = extern struct { opaque_value: u64 = 0 };

extern "c" fn shmget(key: c_int, size: usize, flags: c_int) c_int;
extern "c" fn shmat(id: c_int, address: ?*anyopaque, flags: c_int) usize;
extern "c" fn shmdt(address: *anyopaque) c_int;
extern "c" fn shmctl(id: c_int, command: c_int, buffer: ?*anyopaque) c_int;
extern "c" fn pthread_mutexattr_init(attributes: *MutexAttributes) c_int;
extern "c" fn pthread_mutexattr_setpshared(attributes: *MutexAttributes, value: c_int) c_int;
extern "c" fn pthread_mutexattr_setrobust(attributes: *MutexAttributes, value: c_int) c_int;
extern "c" fn pthread_mutex_init(mutex: *Mutex, attributes: *const MutexAttributes) c_int;
extern "c" fn pthread_mutex_consistent(mutex: *Mutex) c_int;

/// What another worker needs to attach a shared memory segment: its System V id, and a random token that proves that
/// the id still names the same segment.
const Handle = struct {
    id: c_int,
    token: u64,

    fn parse(text: []const u8) ?Handle {
        const id, const token = std.mem.cutScalar(u8, text, ' ') orelse return null;
        return .{
            .id = std.fmt.parseInt(c_int, id, 10) catch return null,
            .token = std.fmt.parseInt(u64, token, 10) catch return null,
        };
    }
};

fn createPrivate() ?*Segment {
    const memory = std.heap.page_allocator.rawAlloc(@sizeOf(Segment), .of(Segment), @returnAddress());
    const segment: *Segment = @ptrCast(@alignCast(memory orelse return null));
    segment.mutex = .{};
    return segment;
}

fn map(id: c_int) ?*Segment {
    const address = shmat(id, null, 0);
    return if (address == std.math.maxInt(usize)) null else @ptrFromInt(address);
}

fn attach(handle: Handle) bool {
    const segment = map(handle.id) orelse return false;
    if (segment.token != handle.token) {
        _ = shmdt(segment);
        return false;
    }
    current = segment;
    return true;
}

fn create() ?Handle {
    const id = shmget(ipc_private, @sizeOf(Segment), ipc_create | shm_no_reserve | 0o600);
    if (id < 0) return null;
    defer _ = shmctl(id, ipc_remove, null);
    const segment = map(id) orelse return null;
    var attributes: MutexAttributes = .{};
    _ = pthread_mutexattr_init(&attributes);
    _ = pthread_mutexattr_setpshared(&attributes, process_shared);
    _ = pthread_mutexattr_setrobust(&attributes, robust);
    if (pthread_mutex_init(&segment.mutex, &attributes) != 0) {
        _ = shmdt(segment);
        return null;
    }
    segment.token = std.hash.Wyhash.hash(@bitCast(clock.sinceEpoch()), std.mem.asBytes(&std.c.getpid()));
    current = segment;
    return .{ .id = id, .token = segment.token };
}

/// share(HANDLE): attach the previous worker's shared memory, which HANDLE identifies, and return nil. If that fails,
/// create a new segment and return its handle, or false if the system has no shared memory. Later calls return nil and
/// have no effect.
fn luaShare(lua: *Lua) callconv(.c) c_int {
    if (current != null) return 0;
    if (Handle.parse(api.toString(lua, 1))) |previous| {
        if (attach(previous)) return 0;
    }
    const handle = create() orelse {
        current = createPrivate();
        return api.pushBoolean(lua, false);
    };
    var buffer: [64]u8 = undefined;
    return api.pushString(lua, std.fmt.bufPrint(&buffer, "{d} {d}", .{ handle.id, handle.token }) catch unreachable);
}

pub const functions = .{.{ "share", luaShare }};
