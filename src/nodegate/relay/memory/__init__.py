"""The memory budget of the relay (`budget`), and request bodies that are read within it (`uploads`)."""
