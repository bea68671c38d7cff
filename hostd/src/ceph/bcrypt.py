"""Stands in for bcrypt in Ceph's manager, and loads the real one only when it is used.

The manager runs each of its modules in an interpreter of its own, and all import bcrypt, which on Debian 13 loads only in one.
Without this file, none of them works, not even the balancer. Only modules with passwords call bcrypt.
"""

import importlib
import os
import sys


def __getattr__(name):
    if name.startswith("__"):
        raise AttributeError(name)
    here = os.path.dirname(__file__)
    if here in sys.path:
        sys.path[:] = [path for path in sys.path if path != here]
        del sys.modules["bcrypt"]
    return getattr(importlib.import_module("bcrypt"), name)
