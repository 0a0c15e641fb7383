//! The headers of a request, as a block that HAProxy writes: `name: value` with "\r\n", names in lower case, and an empty line.

const std = @import("std");

extern "c" fn memchr(text: [*]const u8, char: c_int, length: usize) ?[*]const u8;

/// Where `char` is in a text from `start` on. The C library's own search takes half of what `std.mem` needs for short texts.
pub fn find(text: []const u8, start: usize, char: u8) ?usize {
    const rest = text[start..];
    const found = memchr(rest.ptr, char, rest.len) orelse return null;
    return @intFromPtr(found) - @intFromPtr(text.ptr);
}

pub const Head = struct {
    block: []const u8 = "",
    /// Where the lines begin and end whose names have the same first letter: most names that are looked for are not there.
    spans: [32][2]u32 = @splat(.{ 0, 0 }),
    /// Whether there is something that no node gets: what says who the client is, or what is between it and the gateway.
    /// X-Forwarded-For is written anew for each node.
    is_marked: bool = false,

    pub fn read(self: *Head, block: []const u8) void {
        self.block = block;
        var at: usize = 0;
        while (find(block, at, '\n')) |end| : (at = end + 1) {
            const span = &self.spans[block[at] % 32];
            if (span[1] == 0) span[0] = @intCast(at);
            span[1] = @intCast(end + 1);
            if (marks(block[at..end])) self.is_marked = true;
        }
    }

    fn marks(line: []const u8) bool {
        if (line.len == 0) return false;
        return switch (line[0]) {
            'x' => begins(line, "x-real-ip:") or (begins(line, "x-forwarded-") and !begins(line, "x-forwarded-for:")),
            'f' => begins(line, "forwarded:"),
            'c' => begins(line, "cookie:"),
            'u' => begins(line, "upgrade:"),
            else => false,
        };
    }

    fn lines(self: *const Head, letter: u8) Lines {
        const start, const end = self.spans[letter % 32];
        return .{ .rest = self.block[start..end] };
    }

    pub fn has(self: *const Head, name: []const u8) bool {
        var found = self.values(name);
        return found.next() != null;
    }

    /// The values of one header.
    pub fn values(self: *const Head, name: []const u8) Values {
        return .{ .lines = self.lines(name[0]), .name = name };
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

    pub fn next(self: *Values) ?[]const u8 {
        while (self.lines.next()) |line| {
            if (!begins(line, self.name) or !begins(line[self.name.len..], ": ")) continue;
            return std.mem.trimEnd(u8, line[self.name.len + 2 ..], "\r");
        }
        return null;
    }
};

/// Most texts differ in their first letters already.
fn begins(text: []const u8, start: []const u8) bool {
    if (text.len < start.len) return false;
    for (start, text[0..start.len]) |wanted, char| if (wanted != char) return false;
    return true;
}
