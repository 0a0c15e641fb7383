"""A pytest plug-in: every run uses the same order, seeds and Hypothesis examples, unless `--explore` is given.

pytest-randomly derives the order and the global `random` state from `--randomly-seed`. An exploring run draws a new seed, gives it
to Hypothesis too, and multiplies each property's examples. `--max-examples` limits them instead.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, core, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

FIXED_SEED = 1


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--explore",
        type=int,
        metavar="FACTOR",
        help="run only the randomised tests, with a new seed and FACTOR times the examples",
    )
    parser.addoption("--max-examples", type=int, metavar="N", help="generate at most N examples per property")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config):
    """Sets the seed before pytest-randomly is configured."""
    if not config.getoption("explore") and config.getoption("randomly_seed") == "default":
        config.option.randomly_seed = FIXED_SEED
    return (yield)


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    is_exploring = bool(config.getoption("explore"))
    settings.register_profile(
        "nodegate",
        derandomize=not is_exploring,
        database=None,  # it would replay what other runs and checkouts have found
        deadline=None,  # the time of an example says nothing on a busy machine
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("nodegate")
    if is_exploring:
        core.global_force_seed = config.getoption("randomly_seed")
    else:
        # Hypothesis also draws the constants of all loaded modules, so the examples would depend on which tests a worker has
        # run before. It has no setting for this.
        assert hasattr(providers, "_get_local_constants")
        providers._get_local_constants = Constants


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """The seed for a test's own random number generator."""
    return request.config.getoption("randomly_seed")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    properties = [item for item in items if is_hypothesis_test(item.obj)]
    if factor := config.getoption("explore"):
        _change_examples(properties, lambda usual: usual * factor)
        items[:] = [item for item in items if item in properties or "seed" in item.fixturenames]
    elif limit := config.getoption("max_examples"):
        _change_examples(properties, lambda usual: min(usual, limit))


def _change_examples(properties: list[pytest.Item], number: Callable[[int], int]) -> None:
    for owner, attribute in {_settings_location(item) for item in properties}:
        usual = getattr(owner, attribute)
        setattr(owner, attribute, settings(usual, max_examples=number(usual.max_examples)))


def _settings_location(item: pytest.Function) -> tuple[object, str]:
    """The object and the attribute that hold a property's settings. A parametrised test has one for all its items."""
    is_state_machine = item.name == "runTest"
    if is_state_machine:
        return item.cls, "settings"
    return item.function, "_hypothesis_internal_use_settings"
