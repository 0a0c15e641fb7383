"""Compiles a policy for HAProxy and the guard, and runs the guard on requests without traffic."""
