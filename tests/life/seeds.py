"""The features that a seed draws, and the choice of seeds for a short run."""

import random

from .registry import ACTIONS, CHECKERS, FEATURES, HOOKS, NETWORK_FEATURES, TROUBLES


def draw_features(options, seed):
    # Each feature has its own generator, so that a new feature does not change the others.
    drawn = {
        name
        for name, chance in FEATURES.items()
        if random.Random(f"{seed}/{name}").random() < chance
        and (name in NETWORK_FEATURES) == options.network
    }
    drawn |= {"network", "trouble", "alarms"} if options.network else set()
    # Exactly half, so that a few seeds have both kinds. Parity already decides other things.
    drawn |= {"aged"} if seed % 4 < 2 else set()
    drawn |= {"site"} if options.site else set()
    drawn = (drawn | set(options.also)) - set(options.without)
    # The model of alarms needs every reading, and these lives overrun the whole log.
    drawn -= {"alarms"} if {"small-log", "bulk"} <= drawn else set()
    # A spare that replaces a voter needs two addresses, and a gateway has only one relay.
    return drawn - {"resizing"} if {"site", "cuts"} <= drawn else drawn


def covering(options):
    """Picks a few of the seeds, which enable every feature and function that any of them does."""
    wanted = {entry.needs for entry in ACTIONS + HOOKS + CHECKERS + TROUBLES}
    wanted |= {frozenset([name]) for name in FEATURES}
    enabled = {}
    for seed in options.seeds:
        features = draw_features(options, seed)
        enabled[seed] = {needs for needs in wanted if needs <= features}
    missing = set().union(*enabled.values())
    picked = []
    while missing:
        picked.append(max(options.seeds, key=lambda seed: len(enabled[seed] & missing)))
        missing -= enabled[picked[-1]]
    return sorted(picked)
