"""Actions and checkers, one file per subject. Every file here is loaded automatically."""

import importlib
import pkgutil


def load():
    for name in sorted(module.name for module in pkgutil.iter_modules(__path__)):
        importlib.import_module(f"{__name__}.{name}")
