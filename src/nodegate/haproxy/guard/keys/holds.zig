//! Holds: reservations of an API key's quota for calls that are in flight, and so not counted as usage yet.
//!
//! They are in a shared file, so that HAProxy's old and new workers and the relay all see them. A reservation is
//! normally released with the response. That does not happen if the client resets its connection or the process is
//! killed, so a reservation also lapses at its deadline, or when its process dies.

const std = @import("std");
const mapping = @import("mapping.zig");

extern "c" fn getpid() c_int;
extern "c" fn kill(pid: c_int, signal: c_int) c_int;

pub const Amount = extern struct { calls: i64 = 0, units: i64 = 0 };

/// The id of a quota reservation. HAProxy passes ids to the relay in a response header, which a node could forge. So
/// they count up from a random number, which a node cannot guess.
pub const Ticket = u64;

const free: Ticket = 0;
/// A special reservation id that marks a slot as locked, while a process reads or writes the slot's other fields.
const busy: Ticket = 1;

const slot_count = 32_768;
const sum_count = 4096;
/// The number of slots that are tried for a new quota reservation before it may evict one that has not expired.
const max_probes = 64;

/// One quota reservation in the shared file.
const Slot = extern struct {
    ticket: Ticket,
    key_hash: u64,
    amount: Amount,
    /// The time at which the reservation expires, in seconds since the epoch.
    deadline: i64,
    /// The id of the process that must release the reservation.
    owner: c_int,
    /// Nonzero if the reserved calls are free of charge: they are not added to the API key's usage, even if their
    /// response looks successful.
    is_void: u32,
};

const File = extern struct {
    next: Ticket,
    /// The total reserved quota for each hash bucket of API keys. It is an upper bound for every key in the bucket, so
    /// a key that is well within its quota needs no scan of the individual reservations.
    sums: [sum_count]Amount,
    slots: [slot_count]Slot,
};

pub fn hashOf(key: []const u8) u64 {
    return std.hash.Wyhash.hash(0, key);
}

/// This process's handle on the shared file of quota reservations.
pub const Holds = struct {
    file: mapping.Mapping(File),
    pid: c_int,

    pub fn init(directory: []const u8) !Holds {
        var file: mapping.Mapping(File) = try .init("{s}/key-holds.v1", .{directory}, @sizeOf(File));
        errdefer file.deinit();
        try mapping.randomiseOnce(&file.content.next);
        return .{ .file = file, .pid = getpid() };
    }

    pub fn deinit(self: *Holds) void {
        self.file.deinit();
    }

    /// Reserve `amount` of an API key's quota until `deadline`, and return the reservation's id. No limit is checked.
    pub fn take(self: *Holds, key_hash: u64, amount: Amount, now: i64, deadline: i64) !Ticket {
        for (0..2 * max_probes) |probe| {
            const ticket = @atomicRmw(Ticket, &self.file.content.next, .Add, 1, .monotonic);
            const slot = self.slotOf(ticket);
            const previous = @atomicLoad(Ticket, &slot.ticket, .acquire);
            if (previous > busy and (slot.deadline < now or probe >= max_probes)) self.release(previous);
            if (ticket <= busy or !swap(slot, free, busy)) continue;
            self.addToSum(key_hash, amount, .Add);
            slot.key_hash = key_hash;
            slot.amount = amount;
            slot.deadline = deadline;
            slot.owner = self.pid;
            slot.is_void = 0;
            @atomicStore(Ticket, &slot.ticket, ticket, .seq_cst);
            return ticket;
        }
        return error.Storage;
    }

    /// Release a quota reservation. Does nothing if it has already been released.
    pub fn release(self: *Holds, ticket: Ticket) void {
        const slot = self.slotOf(ticket);
        if (ticket <= busy or !swap(slot, ticket, busy)) return;
        self.addToSum(slot.key_hash, slot.amount, .Sub);
        @atomicStore(Ticket, &slot.ticket, free, .release);
    }

    /// Make this process the owner of a quota reservation, with a new deadline. Return false if it no longer exists.
    pub fn adopt(self: *Holds, ticket: Ticket, deadline: i64) bool {
        const slot = self.find(ticket) orelse return false;
        slot.owner = self.pid;
        slot.deadline = deadline;
        return true;
    }

    pub fn markVoid(self: *Holds, ticket: Ticket) void {
        @atomicStore(u32, &(self.find(ticket) orelse return).is_void, 1, .release);
    }

    pub fn isVoid(self: *Holds, ticket: Ticket) bool {
        return @atomicLoad(u32, &(self.find(ticket) orelse return false).is_void, .acquire) != 0;
    }

    /// Return an upper bound on the quota reserved for an API key, without scanning the slots.
    pub fn estimate(self: *Holds, key_hash: u64) Amount {
        const sum = &self.file.content.sums[key_hash % sum_count];
        return .{ .calls = @atomicLoad(i64, &sum.calls, .seq_cst), .units = @atomicLoad(i64, &sum.units, .seq_cst) };
    }

    /// Return the exact quota reserved for an API key, by scanning all slots. The scan also releases the reservations
    /// in the key's hash bucket that have expired, or whose process has died.
    pub fn exact(self: *Holds, key_hash: u64, now: i64) Amount {
        var sum: Amount = .{};
        for (&self.file.content.slots) |*slot| {
            const ticket = @atomicLoad(Ticket, &slot.ticket, .seq_cst);
            if (ticket <= busy or slot.key_hash % sum_count != key_hash % sum_count) continue;
            if (slot.deadline < now or (slot.owner != self.pid and kill(slot.owner, 0) != 0)) {
                self.release(ticket);
            } else if (slot.key_hash == key_hash) {
                sum.calls +|= slot.amount.calls;
                sum.units +|= slot.amount.units;
            }
        }
        return sum;
    }

    fn slotOf(self: *Holds, ticket: Ticket) *Slot {
        return &self.file.content.slots[ticket % slot_count];
    }

    fn find(self: *Holds, ticket: Ticket) ?*Slot {
        const slot = self.slotOf(ticket);
        if (ticket <= busy or @atomicLoad(Ticket, &slot.ticket, .acquire) != ticket) return null;
        return slot;
    }

    fn addToSum(self: *Holds, key_hash: u64, amount: Amount, comptime operation: std.builtin.AtomicRmwOp) void {
        const sum = &self.file.content.sums[key_hash % sum_count];
        _ = @atomicRmw(i64, &sum.calls, operation, amount.calls, .seq_cst);
        _ = @atomicRmw(i64, &sum.units, operation, amount.units, .seq_cst);
    }

    fn swap(slot: *Slot, expected: Ticket, new: Ticket) bool {
        return @cmpxchgStrong(Ticket, &slot.ticket, expected, new, .seq_cst, .seq_cst) == null;
    }
};
