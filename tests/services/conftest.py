"""Declares each set of ready-made contracts once, because that costs more than the rest of a typical test."""

import functools

import pytest

from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.ready_made import SDKS
from amends.tools.contracts.sources import load_sources


def _reuse_for_ready_made(load):
    """Remember the result for sources that name only ready-made sets, whose tools are frozen."""
    load_once = functools.cache(load)

    def load_or_reuse(sources):
        names = (sources,) if isinstance(sources, str) else sources
        is_ready_made = isinstance(names, list | tuple) and all(type(each) is str and each in SDKS for each in names)
        return load_once(tuple(names)) if is_ready_made else load(sources)

    return load_or_reuse


_LOADERS = {
    "amends.integrations.outgoing.interception.Catalog": _reuse_for_ready_made(Catalog),
    "amends.tools.registry.load_sources": _reuse_for_ready_made(load_sources),
}


@pytest.fixture(autouse=True)
def _shared_contracts(monkeypatch):
    for name, loader in _LOADERS.items():
        monkeypatch.setattr(name, loader)
