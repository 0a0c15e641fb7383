"""How the results of a release's scenarios are judged."""

from __future__ import annotations

from released.scenarios import read_report, unexpected

REPORT = """<testsuite>
<testcase classname="tests.test_a" name="test_passes"/>
<testcase classname="tests.test_a" name="test_skips"><skipped/></testcase>
<testcase classname="tests.test_a" name="test_fails[evm]"><failure message="assert 200 == 409"/></testcase>
<testcase classname="tests.test_a" name="test_breaks"><error/></testcase>
</testsuite>"""


def test_only_the_listed_failure_of_a_listed_scenario_is_accepted() -> None:
    failures = read_report(REPORT)
    broken = ("test_a::test_breaks", "error")
    assert len(failures) == 3
    assert len(unexpected(failures, [])) == 2
    assert unexpected(failures, [broken, ("test_a::test_fails", "== 409")]) == []
    assert unexpected(failures, [broken, ("test_a::test_fails", "== 502"), ("test_a::test_passes", "x")]) == [
        "test_a::test_passes is accepted, but passes",
        "test_a::test_fails[evm] fails: assert 200 == 409",
    ]
