//! Assertions for the guard's own invariants. Input from a client, a node, a file or another process must be validated
//! with ordinary checks instead.
//!
//! A failed assertion panics. Inside a call to `guard.protected`, the panic is caught: only that operation fails, and
//! the head cache is discarded if the operation had locked it. Any other panic ends the process that has loaded the
//! guard.

const std = @import("std");

/// True in the build of `make fuzz`. Checks that walk a whole data structure run only in that build.
pub const is_fuzzing = @import("builtin").fuzz;

/// An assertion that is checked in every build. Use it only under `guard.protected`, which catches the panic, or at
/// compile time, and not in per-byte loops.
pub const assert = std.debug.assert;

/// An assertion that is checked only while fuzzing. Use it on hot paths, in code whose panics nobody catches, and for
/// shared memory, where a killed worker can leave an update unfinished.
///
/// Release builds ignore the condition's result, but may still run the function calls and bounds checks in it. To avoid
/// that cost, put the assertion inside `if (is_fuzzing)`.
pub inline fn verify(ok: bool) void {
    if (is_fuzzing) assert(ok);
}
