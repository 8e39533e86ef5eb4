"""The paths of a user's objects never change, since stored states and seeds depend on them."""

import functools
import random
import sys
import types
import weakref
from pathlib import Path

import torch
from convoy_worker.objects.attributes import Attributes
from convoy_worker.process.job_code import Job
from convoy_worker.ranks.tracking.baseline import Baseline, Scope
from convoy_worker.script.seeding import Seeder
from torch import nn


def build_model():
    """Has a generator in each kind of place, and one in two places."""
    Job.script = Path(__file__)
    in_closure = random.Random()
    model = nn.Module()
    model.listed = [random.Random()]
    model.layer = nn.Module()
    model.layer.twice = model.listed[0]
    model.keyed = {"name": random.Random(), 7: random.Random(), (1, 2): random.Random()}
    model.closure = lambda default=torch.Generator(): (in_closure, default)  # noqa: B008
    model.partial = functools.partial(print, random.Random(), end=random.Random())
    model.method = random.Random().choice
    model.weight = nn.Parameter(torch.zeros(1))
    model.weight.noise = random.Random()
    return model


def baseline_of(roots):
    return Baseline(Scope(roots, {}, {}, frozenset()), [])


def test_generators_keep_the_paths_from_which_their_seeds_are_derived():
    seeder = Seeder(0)
    seeder.find_generators(Attributes({"model": build_model()}, [sys.modules[__name__]]))
    assert list(seeder.found) == [
        "model.layer.twice",
        "model.keyed['name']",
        "model.keyed[7]",
        "model.keyed[2]",
        "model.closure.in_closure",
        "model.method.__self__",
        "model.closure.__defaults__[0]",
        "model.partial.args[0]",
        "model.partial.keywords['end']",
    ]


def test_originals_keep_the_paths_that_stored_states_contain():
    assert list(baseline_of({"model": build_model()}).generators) == [
        "model.listed[0]",
        "model.keyed['name']",
        "model.keyed[1]",
        "model.keyed[2]",
        "model.method[1]",
        "model._parameters['weight'].__dict__.noise",
        "model.closure.in_closure.cell_contents",
        "model.closure.__defaults__[0]",
        "model.partial[1][0]",
        "model.partial[2][0][1]",
    ]


def test_tensor_in_a_shared_tuple_belongs_to_all_holders_of_the_tuple():
    pair = (torch.zeros(1), 1)
    roots = {"first": types.SimpleNamespace(pair=pair), "second": types.SimpleNamespace(pair=pair)}
    assert baseline_of(roots).holders == {"first.pair[0]": ["first", "second"]}


def test_walk_ends_on_objects_that_refer_to_themselves():
    model = nn.Module()
    model.cycle = [model, weakref.ref(model), functools.partial(print)]
    model.cycle[2].itself = model.cycle[2]
    assert "model.cycle" in baseline_of({"model": model}).nodes
