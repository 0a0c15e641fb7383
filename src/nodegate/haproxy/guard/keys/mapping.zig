//! Files that HAProxy's workers and the relay map into memory, and so share.

const std = @import("std");

extern "c" fn open(path: [*:0]const u8, flags: std.c.O, ...) c_int;
extern "c" fn close(file: c_int) c_int;
extern "c" fn posix_fallocate(file: c_int, offset: i64, length: i64) c_int;
extern "c" fn mmap(address: ?*anyopaque, size: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) usize;
extern "c" fn munmap(address: *anyopaque, size: usize) c_int;
extern "c" fn getentropy(buffer: *anyopaque, length: usize) c_int;
const read_write = 3;
const map_shared = 1;
const map_failed = std.math.maxInt(usize);

/// A shared memory-mapped file with the layout `T`, initially zeroed. Only the bytes that `init` or `allocate` has
/// reserved on disk may be accessed.
pub fn Mapping(comptime T: type) type {
    return struct {
        descriptor: c_int,
        content: *T,
        allocated: usize = 0,

        pub fn init(comptime format: []const u8, arguments: anytype, size: usize) !@This() {
            var buffer: [4096]u8 = undefined;
            const path = try std.fmt.bufPrint(&buffer, format ++ "\x00", arguments);
            const flags: std.c.O = .{ .ACCMODE = .RDWR, .CREAT = true, .CLOEXEC = true };
            const descriptor = open(@ptrCast(path.ptr), flags, @as(c_uint, 0o600));
            if (descriptor < 0) return error.Storage;
            errdefer _ = close(descriptor);
            if (posix_fallocate(descriptor, 0, @intCast(size)) != 0) return error.Storage;
            const address = mmap(null, @sizeOf(T), read_write, map_shared, descriptor, 0);
            if (address == map_failed) return error.Storage;
            return .{ .descriptor = descriptor, .content = @ptrFromInt(address), .allocated = size };
        }

        pub fn deinit(self: *@This()) void {
            _ = munmap(self.content, @sizeOf(T));
            _ = close(self.descriptor);
        }

        /// Reserve disk space for the file's first `size` bytes. Touching a page without disk space would kill the
        /// process.
        pub fn allocate(self: *@This(), size: usize) !void {
            if (size <= self.allocated) return;
            const more = size - self.allocated;
            if (posix_fallocate(self.descriptor, @intCast(self.allocated), @intCast(more)) != 0) return error.Storage;
            self.allocated = size;
        }
    };
}

/// Set a field of a shared file to a random nonzero number, unless a process has already set it.
pub fn randomiseOnce(field: *u64) !void {
    var number: u64 = 0;
    if (getentropy(&number, @sizeOf(u64)) != 0) return error.Storage;
    _ = @cmpxchgStrong(u64, field, 0, number | 1, .monotonic, .monotonic);
}
