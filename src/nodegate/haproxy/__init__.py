"""The data plane: HAProxy's generated configuration, runtime socket protocol, native guard and running process."""
