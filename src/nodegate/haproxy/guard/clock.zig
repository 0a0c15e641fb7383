//! The system's clocks, in milliseconds.

const std = @import("std");

pub fn monotonic() i64 {
    return read(.MONOTONIC);
}

pub fn sinceEpoch() i64 {
    return read(.REALTIME);
}

fn read(id: std.c.clockid_t) i64 {
    var time: std.c.timespec = undefined;
    _ = std.c.clock_gettime(id, &time);
    return time.sec * 1000 + @divFloor(time.nsec, 1_000_000);
}
