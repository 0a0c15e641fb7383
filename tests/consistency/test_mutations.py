"""The mutations take too long for the test suite, but they must keep fitting the source."""

from __future__ import annotations

import pytest

from consistency.mutations import ROOT, Mutation, load


@pytest.mark.parametrize("mutation", load(), ids=lambda mutation: mutation.name)
def test_a_mutation_changes_the_source(mutation: Mutation) -> None:
    source = (ROOT / "src" / "nodegate" / mutation.file).read_text()
    assert mutation.apply(source) != source
