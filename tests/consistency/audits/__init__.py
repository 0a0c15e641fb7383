"""The checker for audits: one volunteer disguises its lies, while clients search the honest ones for differences.

    PYTHONPATH=tests .venv/bin/python -m consistency.volunteers --audit --kind evm rebased --seeds 1-30 --jobs 2

| Module | Purpose |
|---|---|
| `kind` | the interface of a kind |
| `evm`, `rebased`, `legacy` | the kinds' node software, forgeries and clients' calls |
| `disguises` | what a liar omits, and how it encodes the rest; pure |
| `front` | a proxy before each node, which gives it its software's habits or its lies |
| `verdict` | draws a seed's plan, and judges and formats its result; pure |
| `runner` | runs a seed |
"""
