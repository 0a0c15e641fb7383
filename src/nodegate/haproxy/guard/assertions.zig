//! Assertions. Each states what the guard's own code guarantees. What a client, a node, a file or another process can
//! make false is checked instead, and refused.
//!
//! A failed assertion is a panic. Under `guard.protected` that fails one operation, and discards the head cache if it
//! was locked. Anywhere else it ends the process: HAProxy, the relay or the daemon.

const std = @import("std");

/// True in the build of `make fuzz`. Checks that walk a whole data structure are behind this.
pub const is_fuzzing = @import("builtin").fuzz;

/// Checked in every build. Only for code under `guard.protected` or at compile time, and not in per-byte loops.
pub const assert = std.debug.assert;

/// Checked only while fuzzing. For hot paths, for unprotected code, and for the state of `shared.zig`, where a worker
/// that is killed can leave an update unfinished. Other builds drop a simple condition, but keep its calls and
/// bounds checks: put those behind `is_fuzzing`.
pub inline fn verify(ok: bool) void {
    if (is_fuzzing) assert(ok);
}
