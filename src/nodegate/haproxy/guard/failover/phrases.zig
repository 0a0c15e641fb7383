//! Compares a policy's phrases with a node's response. In wording, case and punctuation do not count, because they
//! change between a node's releases. In JSON they do, except for spaces after a colon or comma. `base/text/phrases.py`
//! has the same rules for Python and HAProxy. Pure.

const std = @import("std");
const find = @import("../validation/headers.zig").find;
const toLower = std.ascii.toLower;

/// What is compared: JSON, such as `"result":[]`; wording within a JSON document, which cannot extend beyond its
/// string; or an error's decoded message.
pub const Mode = enum { json, wording, message };

/// True if the JSON text `body` contains one of the phrases. A `*` in one stands for the text up to the next quote.
pub fn containsAny(body: []const u8, phrases: ?[]const []const u8) bool {
    for (phrases orelse return false) |each| {
        const phrase = std.mem.trimStart(u8, each, "*");
        if (phrase.len == 0) return true;
        const mode = modeOf(phrase);
        const before, const after = std.mem.cutScalar(u8, phrase, '*') orelse .{ phrase, "" };
        // Most candidates differ in the second character. Testing it first keeps the search of a long response fast.
        const second = if (before.len > 1 and !isSeparator(before[0]) and isWordAt(before, 1)) before[1] | 0x20 else 0;
        const cases = [_]u8{ before[0], before[0] ^ 0x20 };
        for (cases[0..if (mode == .wording and std.ascii.isAlphabetic(before[0])) 2 else 1]) |first| {
            var at: usize = 0;
            while (find(body, at, first)) |start| : (at = start + 1) {
                if (second != 0 and (start + 1 == body.len or body[start + 1] | 0x20 != second)) continue;
                const end = match(before, body, start, mode) orelse continue;
                if (after.len == 0 or match(after, body, find(body, end, '"') orelse break, mode) != null) return true;
            }
        }
    }
    return false;
}

/// A phrase is wording if it has a space after a word, with no quote between them.
fn modeOf(phrase: []const u8) Mode {
    var is_after_word = false;
    for (phrase) |char| {
        if (char == ' ' and is_after_word) return .wording;
        is_after_word = std.ascii.isAlphabetic(char) or (is_after_word and char != '"');
    }
    return .json;
}

/// Match `literal`, which has no wildcards, exactly at index `start` of `text`. Return the index after the match.
pub inline fn match(literal: []const u8, text: []const u8, start: usize, mode: Mode) ?usize {
    var at = start;
    var index: usize = 0;
    while (index < literal.len) {
        const end = if (mode == .json) index else endOfGap(literal, index, .message);
        const is_inner = mode == .message or (index > 0 and end < literal.len);
        if (end > index and is_inner and find(literal[0..end], index, '"') == null) {
            at = endOfGap(text, at, mode);
            if (at > 0 and at < text.len and isWordAt(text, at - 1)) return null;
            index = end;
            continue;
        }
        for (index..@max(end, index + 1)) |own| {
            const char = literal[own];
            if (char == ' ' and own > 0 and isSeparator(literal[own - 1])) continue;
            if (at == text.len) return null;
            if (text[at] != char and (mode == .json or toLower(text[at]) != toLower(char))) return null;
            at += 1;
            while (isSeparator(char) and at < text.len and text[at] <= ' ') at += 1;
        }
        index = @max(end, index + 1);
    }
    return at;
}

/// The index after the spaces and punctuation that begin at index `start`.
pub fn endOfGap(text: []const u8, start: usize, mode: Mode) usize {
    var at = start;
    while (at < text.len and !isWordAt(text, at) and (mode == .message or text[at] != '"')) at += 1;
    return at;
}

/// A minus before a number belongs to it, so that `-5` differs from `5`, and the range `1-2` from the list `1, 2`.
pub fn isWordAt(text: []const u8, at: usize) bool {
    if (text[at] == '-') return at + 1 == text.len or std.ascii.isDigit(text[at + 1]);
    return std.ascii.isAlphanumeric(text[at]) or !std.ascii.isAscii(text[at]);
}

fn isSeparator(char: u8) bool {
    return char == ':' or char == ',';
}
