//! Turns an unrecognised node error into a pattern, which an operator can add to the policy's error table. Pure.

const std = @import("std");
const classify = @import("classify.zig");
const verify = @import("../assertions.zig").verify;

const max_pattern_bytes = 160;
const min_hash_chars = 32;
threadlocal var text_buffer: [512]u8 = undefined;

/// Describe an error as `CODE|MESSAGE|DATA` in printable ASCII. Numbers become placeholders, so that errors which
/// differ only in a block number, say, share a counter. The string is valid until this thread's next call.
pub noinline fn describe(failure: []const u8) []const u8 {
    var fields: classify.ErrorFields = undefined;
    fields.parse(0, failure);
    var out: std.Io.Writer = .fixed(&text_buffer);
    if (fields.found.code) |code| out.print("{d}", .{code}) catch {};
    for ([_][]const u8{ fields.found.message.bytes, fields.found.data.bytes }) |text| {
        out.writeByte('|') catch {};
        writePattern(&out, text) catch {};
    }
    // The writes above ignore errors. A buffer that is not full proves that none has failed.
    verify(out.end < text_buffer.len);
    return out.buffered();
}

/// Write a pattern for the error table that matches `text`. Numbers become `{number}`. Hash-like words and unprintable
/// characters become `*`, and so does everything beyond 160 bytes.
fn writePattern(out: *std.Io.Writer, text: []const u8) !void {
    const limit = out.end + max_pattern_bytes;
    var at: usize = 0;
    while (at < text.len) {
        var end = at;
        while (end < text.len and std.ascii.isAlphanumeric(text[end])) end += 1;
        const word = text[at..@max(end, at + 1)];
        const shown = patternOfWord(word);
        if (out.end + shown.len >= limit) return out.writeByte('*');
        try out.writeAll(shown);
        at += word.len;
    }
}

fn patternOfWord(word: []const u8) []const u8 {
    if (!std.ascii.isPrint(word[0]) or word[0] == '|') return "*";
    const is_hex = std.mem.startsWith(u8, word, "0x");
    const digits = if (is_hex) word["0x".len..] else word;
    const alphabet = if (is_hex) "0123456789abcdef" else "0123456789";
    if (std.mem.findNone(u8, digits, alphabet) == null) return "{number}";
    return if (word.len >= min_hash_chars) "*" else word;
}
