"""Node documents: what operators write, registries store, and commands import and export. Pure.

All share one strict model: unknown fields are errors, and values are never coerced (`"100"` is not a weight). Only
`lists` accepts the formats and field names of other tools."""
