//! Bindings to the Lua C API that HAProxy exports.

const std = @import("std");

pub const Lua = opaque {};
pub const Function = *const fn (*Lua) callconv(.c) c_int;

/// A weak reference to one of HAProxy's symbols, so that a process without it, such as Python, can load the library.
pub fn symbol(comptime T: type, comptime name: []const u8) ?T {
    return @extern(T, .{ .name = name, .linkage = .weak });
}

const lua_tolstring = symbol(*const fn (*Lua, c_int, ?*usize) callconv(.c) ?[*]const u8, "lua_tolstring");
const lua_tointegerx = symbol(*const fn (*Lua, c_int, ?*c_int) callconv(.c) i64, "lua_tointegerx");
const lua_toboolean = symbol(*const fn (*Lua, c_int) callconv(.c) c_int, "lua_toboolean");
const lua_pushlstring = symbol(*const fn (*Lua, [*]const u8, usize) callconv(.c) ?[*]const u8, "lua_pushlstring");
const lua_pushinteger = symbol(*const fn (*Lua, i64) callconv(.c) void, "lua_pushinteger");
const lua_pushboolean = symbol(*const fn (*Lua, c_int) callconv(.c) void, "lua_pushboolean");
const lua_pushcclosure = symbol(*const fn (*Lua, Function, c_int) callconv(.c) void, "lua_pushcclosure");
const lua_createtable = symbol(*const fn (*Lua, c_int, c_int) callconv(.c) void, "lua_createtable");
const lua_setfield = symbol(*const fn (*Lua, c_int, [*:0]const u8) callconv(.c) void, "lua_setfield");

pub fn toString(lua: *Lua, index: c_int) []const u8 {
    var length: usize = 0;
    return if (lua_tolstring.?(lua, index, &length)) |start| start[0..length] else "";
}

pub fn toInteger(lua: *Lua, index: c_int) i64 {
    return lua_tointegerx.?(lua, index, null);
}

/// Read an integer argument, and replace a negative one with 0.
pub fn toUnsigned(lua: *Lua, index: c_int) u64 {
    return @intCast(@max(0, toInteger(lua, index)));
}

pub fn toBoolean(lua: *Lua, index: c_int) bool {
    return lua_toboolean.?(lua, index) != 0;
}

pub fn pushString(lua: *Lua, value: []const u8) c_int {
    _ = lua_pushlstring.?(lua, value.ptr, value.len);
    return 1;
}

pub fn pushInteger(lua: *Lua, value: i64) c_int {
    lua_pushinteger.?(lua, value);
    return 1;
}

pub fn pushBoolean(lua: *Lua, value: bool) c_int {
    lua_pushboolean.?(lua, @intFromBool(value));
    return 1;
}

pub fn createTable(lua: *Lua) void {
    lua_createtable.?(lua, 0, 8);
}

/// Add a function to the table on top of the stack.
pub fn addFunction(lua: *Lua, name: [*:0]const u8, function: Function) void {
    lua_pushcclosure.?(lua, function, 0);
    lua_setfield.?(lua, -2, name);
}
