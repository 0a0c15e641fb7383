//! Assertions. Each states what the guard's own code guarantees. What a client, a node, a file or another process can
//! make false is checked instead, and refused.
//!
//! A failed assertion is a panic. Under `guard.protected` that fails one operation, and discards the head cache if it
//! was locked. Anywhere else it ends the process: HAProxy, the relay or the daemon.

const std = @import("std");

/// True in the build of `make fuzz`. Checks that walk a whole data structure run only in that build.
pub const is_fuzzing = @import("builtin").fuzz;

/// An assertion that is checked in every build. Use it only under `guard.protected`, which catches the panic, or at
/// compile time, and not in per-byte loops.
pub const assert = std.debug.assert;

/// An assertion that is checked only while fuzzing. Use it on hot paths, outside `guard.protected`, and for shared
/// memory, where a killed worker can leave an update unfinished.
///
/// Other builds drop a simple condition, but keep its calls and bounds checks. Wrap such a condition in `if
/// (is_fuzzing)`.
pub inline fn verify(ok: bool) void {
    if (is_fuzzing) assert(ok);
}
