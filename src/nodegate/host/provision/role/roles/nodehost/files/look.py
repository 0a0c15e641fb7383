"""Loader for the adjacent modules: `python3 -I -c LOADER NAME SOURCE…` imports each and runs `main` of the last.

The desired state is read as JSON from standard input; differences or changes are printed as JSON. The role runs it
as root with the host's Python (3.8 or newer), which has no nodegate.
"""

import sys
from types import ModuleType

PACKAGE = "nodehost"

parent = sys.modules[PACKAGE] = ModuleType(PACKAGE)
parent.__path__ = []
for last, text in zip(sys.argv[1::2], sys.argv[2::2]):  # noqa: B905  # `strict` is newer than Python 3.8
    module = sys.modules[f"{PACKAGE}.{last}"] = ModuleType(f"{PACKAGE}.{last}")
    module.__package__ = PACKAGE
    exec(compile(text, last, "exec"), module.__dict__)  # noqa: S102  # the role's own text
module.main()
