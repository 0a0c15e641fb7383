"""The former name of `SqliteKeys`."""

from nodegate.nodes.registry.embedded.keys import SqliteKeys

ReplicatedKeys = SqliteKeys
