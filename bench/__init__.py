"""Benchmarks of nodegate: `python -m bench [NAME …]`.

A missed target is reported but does not fail the run; only a benchmark that cannot run gives a non-zero exit code.
"""
