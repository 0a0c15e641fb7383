//! Finds HAProxy's private symbols at run time with `dlsym`. A weak reference could not detect a missing symbol,
//! because the compiler assumes that its address is never null.

const std = @import("std");

/// Return a `Symbols` whose fields point to the symbols of the same names, or null if HAProxy lacks one of them.
pub fn find(comptime Symbols: type) ?Symbols {
    var found: Symbols = undefined;
    inline for (comptime std.meta.fieldNames(Symbols)) |name| {
        const address = std.c.dlsym(null, name) orelse return null;
        @field(found, name) = @ptrCast(@alignCast(address));
    }
    return found;
}
