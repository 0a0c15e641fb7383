//! Returns freed memory to the system with libc's `malloc_trim`. The function is looked up in libc explicitly, because
//! HAProxy overrides it with a version that does nothing in some builds.

const std = @import("std");

pub fn trim() void {
    const libc = std.c.dlopen("libc.so.6", .{ .LAZY = true, .NOLOAD = true }) orelse return;
    defer _ = std.c.dlclose(libc);
    const symbol = std.c.dlsym(libc, "malloc_trim") orelse return;
    const malloc_trim: *const fn (usize) callconv(.c) c_int = @ptrCast(@alignCast(symbol));
    _ = malloc_trim(0);
}
