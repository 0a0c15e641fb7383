//! Request headers as HAProxy serialises them: `name: value` lines with lower-case names and "\r\n", then an empty
//! line.

const std = @import("std");
const assert = @import("../assertions.zig").assert;
const is_fuzzing = @import("../assertions.zig").is_fuzzing;

extern "c" fn memchr(text: [*]const u8, char: c_int, length: usize) ?[*]const u8;
extern "c" fn memrchr(text: [*]const u8, char: c_int, length: usize) ?[*]const u8;

/// Index of `char` at or after `start`. For short strings libc's memchr takes half the time of `std.mem`.
pub inline fn find(text: []const u8, start: usize, char: u8) ?usize {
    const rest = text[start..];
    const found = memchr(rest.ptr, char, rest.len) orelse return null;
    return @intFromPtr(found) - @intFromPtr(text.ptr);
}

/// Index of the last `char`.
pub inline fn findLast(text: []const u8, char: u8) ?usize {
    const found = memrchr(text.ptr, char, text.len) orelse return null;
    return @intFromPtr(found) - @intFromPtr(text.ptr);
}

const bucket_count = 32;
/// A range of bytes in the text of a request's headers, covering whole lines. An `end` of 0 means that it is empty.
const Span = struct { start: u32 = 0, end: u32 = 0 };

pub const Headers = struct {
    block: []const u8 = "",
    /// A hash index of the request's headers. For each bucket of header names, it has the byte range from the first to
    /// the last header line in that bucket. Most lookups are for absent headers, and end at an empty bucket.
    spans: [bucket_count]Span = @splat(.{}),
    /// True if the request has a header that HAProxy must remove before forwarding, such as Cookie or X-Real-IP.
    /// X-Forwarded-For does not set this flag, because HAProxy rewrites that header in every request.
    needs_stripping: bool = false,
    has_traceparent: bool = false,

    pub fn parse(self: *Headers, block: []const u8) void {
        self.block = block;
        var at: usize = 0;
        while (find(block, at, '\n')) |end| : (at = end + 1) {
            const span = &self.spans[bucket(block[at], find(block[at..end], 0, ':') orelse 0)];
            if (span.end == 0) span.start = @intCast(at);
            span.end = @intCast(end + 1);
            self.setFlags(block[at..end]);
        }
    }

    fn setFlags(self: *Headers, line: []const u8) void {
        if (line.len == 0) return;
        const is_stripped = switch (line[0]) {
            'x' => startsWith(line, "x-real-ip:") or
                (startsWith(line, "x-forwarded-") and !startsWith(line, "x-forwarded-for:")),
            'f' => startsWith(line, "forwarded:"),
            'c' => startsWith(line, "cookie:"),
            'u' => startsWith(line, "upgrade:"),
            't' => {
                if (startsWith(line, "traceparent:")) self.has_traceparent = true;
                return;
            },
            else => false,
        };
        if (is_stripped) self.needs_stripping = true;
    }

    /// The hash bucket of a header's name, from its first letter and its length.
    fn bucket(letter: u8, length: usize) usize {
        return (letter +% length) % bucket_count;
    }

    fn lines(self: *const Headers, name: []const u8) Lines {
        const span = self.spans[bucket(name[0], name.len)];
        // The indexed range of the headers' text must end with a complete line.
        if (is_fuzzing) assert(span.end == 0 or self.block[span.end - 1] == '\n');
        return .{ .rest = self.block[span.start..span.end] };
    }

    pub fn has(self: *const Headers, name: []const u8) bool {
        var found = self.values(name);
        return found.next() != null;
    }

    /// True if the client accepts an encoding that the guard cannot inflate: br or zstd.
    pub fn acceptsOpaqueEncoding(self: *const Headers) bool {
        var found = self.values("accept-encoding");
        while (found.next()) |value| {
            // Looking for the letter b or s is a fast test for br and zstd: gzip, deflate and identity contain neither.
            for (value) |char| if (char | 0x20 == 'b' or char | 0x20 == 's') return true;
        }
        return false;
    }

    /// Iterate over the values of all headers called `name`, which must be in lower case.
    pub fn values(self: *const Headers, name: []const u8) Values {
        return .{ .lines = self.lines(name), .name = name };
    }
};

const Lines = struct {
    rest: []const u8,

    fn next(self: *Lines) ?[]const u8 {
        const end = find(self.rest, 0, '\n') orelse return null;
        defer self.rest = self.rest[end + 1 ..];
        return self.rest[0..end];
    }
};

pub const Values = struct {
    lines: Lines,
    name: []const u8,

    pub inline fn next(self: *Values) ?[]const u8 {
        return if (self.lines.rest.len == 0) null else self.search();
    }

    fn search(self: *Values) ?[]const u8 {
        while (self.lines.next()) |line| {
            if (line.len < self.name.len + ": ".len) continue;
            if (line[self.name.len] != ':' or line[self.name.len + 1] != ' ') continue;
            if (!std.mem.startsWith(u8, line, self.name)) continue;
            return std.mem.trimEnd(u8, line[self.name.len + ": ".len ..], "\r");
        }
        return null;
    }
};

/// True if `text` starts with `prefix`. It compares bytewise, because most strings differ in their first bytes.
fn startsWith(text: []const u8, prefix: []const u8) bool {
    if (text.len < prefix.len) return false;
    for (prefix, text[0..prefix.len]) |expected, char| if (expected != char) return false;
    return true;
}
